#!/bin/sh
# The server replaces this process and so gets its signals. Node.js 20 could only start it as a child, which would outlive a kill.
server=$(node -e '
  try {
    console.log(require(path.join(fs.realpathSync(process.argv[1]), "../..")).path);
  } catch (error) {
    console.error(error.message);
    process.exitCode = 1;
  }
' -- "$0") || exit 1
exec "$server" "$@"
