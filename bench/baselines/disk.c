/* disk.c -- measures the limits of the disk: a sync, and a sequential read of uncached files.
 *
 *     raw_disk sync FOLDER COUNT SIZE     {"sync_p50_us":N,"sync_p99_us":N,"write_sync_p50_us":N,
 *                                          "mb_per_s":N}
 *     raw_disk overwrite FOLDER COUNT SIZE  the same
 *     raw_disk read FILE...               {"bytes":N,"seconds":S,"mb_per_s":N,"cached_pct":N}
 *     raw_disk drop FILE...               {"bytes":N,"cached_pct":N}
 *     raw_disk cached FILE...             {"bytes":N,"cached_pct":N}
 *
 * `sync` appends SIZE bytes to preallocated space and calls fdatasync, COUNT times. `overwrite`
 * has written and synced that space before, so that the file system has nothing else to store.
 *
 * `drop` syncs the files and evicts them from the page cache with POSIX_FADV_DONTNEED, which needs
 * no privilege but does not evict mapped pages. `cached_pct` is the part that remains cached.
 *
 * `read` does the same as `drop`, and then reads the files in order, 1 MiB per call. `cached`
 * evicts nothing: it only counts, with mincore.
 */
#include <fcntl.h>
#include <stdbool.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "../raw.h"

enum { BLOCK = 1 << 20, COUNT_MAX = 1000000, WRITE_MAX = 16 << 20 };

static const char usage[] = "raw_disk sync|overwrite FOLDER COUNT SIZE | read|drop|cached FILE...";

static void sync_run(const char *folder, size_t count, size_t size, bool overwrites)
{
    int fd = raw_temporary(folder);
    double *sync = calloc(count, sizeof *sync), *both = calloc(count, sizeof *both);
    uint8_t *data = raw_buffer(size);

    if (sync == NULL || both == NULL) {
        raw_die("memory");
    }

    /* Ignore a failure to preallocate: the write then allocates the space. */
    (void)fallocate(fd, FALLOC_FL_KEEP_SIZE, 0, (off_t)(count * size));

    for (size_t i = 0; overwrites && i < count; i++) {
        if (write(fd, data, size) != (ssize_t)size || (i + 1 == count && fsync(fd) != 0)) {
            raw_die("write");
        }
    }

    double first = raw_now_s();
    for (size_t i = 0; i < count; i++) {
        double begin = raw_now_s();
        if (pwrite(fd, data, size, (off_t)(i * size)) != (ssize_t)size) {
            raw_die("pwrite");
        }

        double written = raw_now_s();
        if (fdatasync(fd) != 0) {
            raw_die("fdatasync");
        }

        double end = raw_now_s();
        sync[i] = (end - written) * 1e6;
        both[i] = (end - begin) * 1e6;
    }

    double mb_per_s = (double)(count * size) / (raw_now_s() - first) / 1e6;
    raw_sort(sync, count);
    raw_sort(both, count);
    (void)printf("{\"sync_p50_us\":%.1f,\"sync_p99_us\":%.1f,\"write_sync_p50_us\":%.1f,"
                 "\"mb_per_s\":%.3f}\n",
                 sync[count / 2], sync[count * 99 / 100], both[count / 2], mb_per_s);
    (void)close(fd);
    free(sync);
    free(both);
    free(data);
}

/* Open a file and evict its pages if `drops`. *len receives its size, *cached the bytes still
 * cached.
 * @return the descriptor */
static int open_counted(const char *path, bool drops, size_t *len, size_t *cached)
{
    struct stat st;
    size_t page = (size_t)sysconf(_SC_PAGESIZE);

    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0 || fstat(fd, &st) != 0 || (drops && fdatasync(fd) != 0)) {
        raw_die(path);
    }

    errno = drops ? posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED) : 0;
    if (errno != 0) {
        raw_die(path);
    }

    *len = (size_t)st.st_size;
    *cached = 0;

    if (*len > 0) {
        size_t pages = (*len + page - 1) / page;
        unsigned char *in = calloc(pages, 1);

        void *map = mmap(NULL, *len, PROT_READ, MAP_SHARED, fd, 0);
        if (in == NULL || map == MAP_FAILED || mincore(map, *len, in) != 0) {
            raw_die(path);
        }

        for (size_t i = 0; i < pages; i++) {
            *cached += (in[i] & 1u) * page;
        }

        (void)munmap(map, *len);
        free(in);
    }

    return fd;
}

int main(int argc, char **argv)
{
    size_t bytes = 0, all_cached = 0;
    double seconds = 0;

    bool overwrites = argc == 5 && strcmp(argv[1], "overwrite") == 0;
    if (overwrites || (argc == 5 && strcmp(argv[1], "sync") == 0)) {
        sync_run(argv[2], (size_t)raw_number(argv[3], COUNT_MAX, usage),
                 (size_t)raw_number(argv[4], WRITE_MAX, usage), overwrites);
        return EXIT_SUCCESS;
    }

    if (argc < 3) {
        raw_usage(usage);
    }

    bool reads = strcmp(argv[1], "read") == 0, drops = reads || strcmp(argv[1], "drop") == 0;
    if (!drops && strcmp(argv[1], "cached") != 0) {
        raw_usage(usage);
    }

    uint8_t *block = raw_buffer(BLOCK);
    for (int i = 2; i < argc; i++) {
        size_t len, cached;
        ssize_t n;
        int fd = open_counted(argv[i], drops, &len, &cached);

        bytes += len;
        all_cached += cached;
        (void)posix_fadvise(fd, 0, 0, POSIX_FADV_SEQUENTIAL); /* increase the readahead */
        double begin = raw_now_s();

        while (reads && (n = read(fd, block, BLOCK)) != 0) {
            if (n < 0 && errno != EINTR) {
                raw_die(argv[i]);
            }
        }

        seconds += raw_now_s() - begin;
        (void)close(fd);
    }

    double cached_pct = bytes == 0 ? 0 : (double)all_cached / (double)bytes * 100;
    if (reads) {
        (void)printf("{\"bytes\":%zu,\"seconds\":%.6f,\"mb_per_s\":%.1f,\"cached_pct\":%.1f}\n",
                     bytes, seconds, (double)bytes / seconds / 1e6, cached_pct);
    } else {
        (void)printf("{\"bytes\":%zu,\"cached_pct\":%.1f}\n", bytes, cached_pct);
    }

    free(block);
    return EXIT_SUCCESS;
}
