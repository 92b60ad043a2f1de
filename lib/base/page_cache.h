/* page_cache.h -- brings a range of a file into the page cache, and tests whether it is there. */
#ifndef STREAMIT_LIB_BASE_PAGE_CACHE_H
#define STREAMIT_LIB_BASE_PAGE_CACHE_H

#include <stdint.h>

/* Test whether `len` bytes at `pos` are cached, where len > 0. It samples both ends, and one byte
 * in every 128 KiB. Any thread may call it.
 * @return 0; EAGAIN if a read would wait for the disk; another errno if that is unknown, such as
 * EOPNOTSUPP from some file systems */
int page_cache_probe(int fd, uint64_t pos, uint64_t len);

/* Read the range into the page cache without copying it. This waits for the disk. It ignores what
 * is beyond the end of the file, and does nothing if the process has no free descriptor or memory.
 * @return 0, or the errno of the read */
int page_cache_load(int fd, uint64_t pos, uint64_t len);

#endif
