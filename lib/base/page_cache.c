/* page_cache.c -- probes with RWF_NOWAIT, and loads with sendfile to /dev/null. Unlike
 * readahead(2), that waits for the pages and reports errors. Unlike madvise, it needs no map. */
#include "lib/base/page_cache.h"

#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <sys/sendfile.h>
#include <sys/uio.h>
#include <unistd.h>

#include "streamit/minmax.h"

enum { PROBE_STEP = 128 << 10 };

int page_cache_probe(int fd, uint64_t pos, uint64_t len)
{
    for (uint64_t last = pos + len - 1;; pos = MIN(pos + PROBE_STEP, last)) {
        uint8_t byte;
        ssize_t got = preadv2(fd, &(struct iovec){&byte, 1}, 1, (off_t)pos, RWF_NOWAIT);
        if (got != 1) {
            return got < 0 ? errno : ENODATA;
        }
        if (pos == last) {
            return 0;
        }
    }
}

int page_cache_load(int fd, uint64_t pos, uint64_t len)
{
    int sink = open("/dev/null", O_WRONLY | O_CLOEXEC);
    if (sink < 0) {
        return 0;
    }

    off_t at = (off_t)pos, end = (off_t)(pos + len);
    ssize_t sent;
    do {
        sent = sendfile(sink, fd, &at, (size_t)(end - at));
    } while ((sent > 0 && at < end) || (sent < 0 && errno == EINTR));
    int error = sent < 0 ? errno : 0;

    (void)close(sink);

    /* An error takes a replica offline. A lack of memory says nothing about the disk, nor does a
     * sandbox that cannot send to a device. */
    bool is_skipped = error == ENOMEM || error == EINVAL;
    return is_skipped ? 0 : error;
}
