// Finds the Mainstay server in the package of this platform, the only optional dependency that npm installs here.
const { name, version, optionalDependencies } = require('./package.json');

const platform = `${process.platform}-${process.arch}`;
const carrier = `${name}-${platform}`;
if (!(carrier in optionalDependencies)) {
  const known = Object.keys(optionalDependencies).map((other) => other.slice(name.length + 1));
  throw new Error(`mainstay has no server for ${platform}, only for ${known.join(', ')}`);
}

let installed = 'none';
try {
  installed = require(`${carrier}/package.json`).version;
} catch (error) {
  if (error.code !== 'MODULE_NOT_FOUND') throw error;
}
if (installed !== version) {
  const causes = 'with --omit=optional, on Linux without glibc, and if it was unavailable when the lock file was written';
  throw new Error(`mainstay needs the package ${carrier} ${version}, got ${installed}: npm leaves it out ${causes}`);
}

exports.path = require(carrier).path;
