/* files.h -- the four operations of objects_folder, as blocking file calls. */
#ifndef STREAMIT_OBJECTS_FOLDER_FILES_H
#define STREAMIT_OBJECTS_FOLDER_FILES_H

#include "lib/objects/calls.h"

struct ofo_folder {
    const struct sti_host *host;
    const char *path;
    _Atomic uint64_t cleanup_due_us; /* the next search for stale temporary files; 0: at once */
};

/* Run a job. It blocks for as long as the file system does.
 * @return the status for object_job_finish
 * @thread any of the plugin's own, several at once */
[[nodiscard]] int ofo_run(struct ofo_folder *folder, struct object_job *job, struct sti_err *err);

#endif /* STREAMIT_OBJECTS_FOLDER_FILES_H */
