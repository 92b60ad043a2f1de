/* power.h -- how file_calls.c reports file calls to the disk model in power.c.
 *
 * The model keeps the last synced contents of each watched file, and every list of names that each
 * folder has had since its last sync. file_calls.c intercepts the file calls of the C library,
 * reports them to the model, and passes them on.
 */
#ifndef STREAMIT_CONFORM_POWER_H
#define STREAMIT_CONFORM_POWER_H

#include <stdbool.h>
#include <sys/types.h>

struct power_object; /* a file or a folder */

/* Lock the model for a call on a watched object; power_leave unlocks it. If the object is not
 * watched, the result is NULL and nothing is locked. */
struct power_object *power_enter_fd(int fd); /* the watched file or folder */
struct power_object *power_enter_folder(int dir_fd, const char *path); /* the parent of `path` */
void power_leave(void);

/* The following functions require the lock. */

/* Count a call that is about to change or sync something. The power may fail here. */
void power_tick(bool is_sync);

/* Record that `fd` was opened for writing in `folder`; `is_new` if it was created.
 * @return the file */
struct power_object *power_opened(struct power_object *folder, int fd, bool is_new);
/* Record a new size of the file. */
void power_resized(struct power_object *file, off_t size);
/* Record a write of `len` bytes.
 * @param pos  -1: at the descriptor's position
 * @param is_synced  the call's own flags made the write synchronous */
void power_written(struct power_object *file, int fd, off_t pos, ssize_t len, bool is_synced);
/* Record that the file can change unobserved from now on, through a map or a stdio stream. */
void power_opaque(struct power_object *file);
/* Record the sync of a file or a folder. */
void power_synced(struct power_object *object, int fd);

/* For a call that changes names: call `begin`, make the call, and pass its result through `end`. */
struct power_names {
    struct power_object *from, *to; /* folders; `to` is NULL unless a name is moved or linked */
    struct power_object *victim;    /* the object that loses its last name if the call succeeds */
};
struct power_names power_names_begin(int from_fd, const char *from, int to_fd, const char *to);
int power_names_end(struct power_names *names, long result);

/* Record msync and syncfs. Both lock the model themselves. @return false if nothing is watched */
bool power_map_synced(const void *at, size_t len);
bool power_all_synced(void);

/* True while the disk is simulated. Syncs then need not reach the real disk. */
bool power_is_simulated(void);

/* If `path` is the kernel's boot ID and a reboot was simulated, open the simulated ID.
 * @return a descriptor, or -1 */
int power_boot_id(const char *path);

#endif /* STREAMIT_CONFORM_POWER_H */
