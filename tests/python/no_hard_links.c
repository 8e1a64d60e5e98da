/* With LD_PRELOAD, every file system lacks hard links, and says so as gcsfuse, s3fs or SMB does: with the number in LINK_ERRNO. */
#include <errno.h>
#include <stdlib.h>

int link(const char *from, const char *to) {
    errno = atoi(getenv("LINK_ERRNO"));
    return -1;
}

int linkat(int from_directory, const char *from, int to_directory, const char *to, int flags) {
    return link(from, to);
}
