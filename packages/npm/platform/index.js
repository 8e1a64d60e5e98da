// Finds the Mainstay server that was installed with this package.
const { join } = require('node:path');
const { glibc } = require('./package.json');

const there = process.report.getReport().header.glibcVersionRuntime ?? 'none';
// The package for macOS names no glibc.
if (glibc && (there.localeCompare(glibc, 'en', { numeric: true }) < 0 || there === 'none')) {
  throw new Error(`mainstay needs glibc ${glibc} or newer, and this system has ${there}: use Debian 12, Ubuntu 22.04 or newer`);
}

exports.path = join(__dirname, 'bin', 'mainstay');
