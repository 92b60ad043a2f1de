/* power.h -- what file_calls.c tells power.c about the calls that it observes.
 *
 * power.c keeps a model of the disk: for each file below the watched folder its bytes as of its
 * last sync, for each folder the names that it held since its last sync. file_calls.c defines the
 * C library's file calls for the whole process, tells the model about them, and passes them on.
 */
#ifndef STREAMIT_CONFORM_POWER_H
#define STREAMIT_CONFORM_POWER_H

#include <stdbool.h>
#include <sys/types.h>

struct pwr_object; /* a file or a folder */

/* Lock the model for a call. NULL: the call does not concern it; then nothing is locked. Otherwise
 * end with pwr_leave. */
struct pwr_object *pwr_enter_fd(int fd);                           /* the watched file or folder */
struct pwr_object *pwr_enter_folder(int dir_fd, const char *path); /* the one that holds `path` */
void pwr_leave(void);

/* The rest is called between the two. */

/* A call that changes something, or syncs it, is about to be made: the power may go now. */
void pwr_tick(bool is_sync);

/* `fd` was opened for writing in `folder`. @param is_new  the call has made the file
 * @return the file */
struct pwr_object *pwr_opened(struct pwr_object *folder, int fd, bool is_new);
/* The file has got another size. */
void pwr_resized(struct pwr_object *file, off_t size);
/* `len` bytes were written. @param pos  -1: where the descriptor stood
 * @param is_synced  the call said so, besides the descriptor's flags */
void pwr_written(struct pwr_object *file, int fd, off_t pos, ssize_t len, bool is_synced);
/* The file may change at any time from now on, unseen: it is mapped, or has a stream. */
void pwr_opaque(struct pwr_object *file);
/* A file or a folder is synced. */
void pwr_synced(struct pwr_object *object, int fd);

/* A call that changes names: begin, make the call, end with its result, which is returned. */
struct pwr_names {
    struct pwr_object *from, *to; /* folders; `to` is NULL unless a name is moved or linked */
    struct pwr_object *victim;    /* loses its last name, if the call succeeds */
};
struct pwr_names pwr_names_begin(int from_fd, const char *from, int to_fd, const char *to);
int pwr_names_end(struct pwr_names *names, long result);

/* msync and syncfs; these lock the model by themselves. @return false: nothing is watched */
bool pwr_map_synced(const void *at, size_t len);
bool pwr_all_synced(void);

/* Between the losses nothing is lost: no sync has to wait for the real disk. */
bool pwr_is_simulated(void);

/* Does this path mean the kernel's boot id, and is there another one to be shown?
 * @return a descriptor to read it from, or -1 */
int pwr_boot_id(const char *path);

#endif /* STREAMIT_CONFORM_POWER_H */
