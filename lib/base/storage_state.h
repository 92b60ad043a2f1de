/* storage_state.h -- a flag of sti_storage_state that is private to our storage and our broker. */
#ifndef STREAMIT_LIB_BASE_STORAGE_STATE_H
#define STREAMIT_LIB_BASE_STORAGE_STATE_H

/* The open has found that synced records at the end of the log may be missing. The log is
 * usable. */
#define STORAGE_STATE_MAYBE_SHORT 0x80000000u

#endif /* STREAMIT_LIB_BASE_STORAGE_STATE_H */
