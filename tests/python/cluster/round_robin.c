/* With LD_PRELOAD, the name nodes.test has the addresses in NODES_ADDRESSES, in that order and separated by commas. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || strcmp(name, "nodes.test")) {
        return real(name, service, hints, found);
    }

    char *rest = strdupa(getenv("NODES_ADDRESSES"));
    while (rest) {
        int error = real(strsep(&rest, ","), service, hints, found);
        if (error) {
            return error;
        }
        while (*found) {
            found = &(*found)->ai_next;
        }
    }
    return 0;
}
