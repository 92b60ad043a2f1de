/* stdfds.h -- keeps descriptors 0, 1 and 2 from being used for other files.
 *
 * If a program starts with one of them closed, the next file that it opens gets that number. Log
 * lines could then be written into a segment.
 */
#ifndef STREAMIT_LIB_BASE_STDFDS_H
#define STREAMIT_LIB_BASE_STDFDS_H

/* Linking this function reserves each of the three descriptors that is closed; reads and writes
 * still fail with EBADF. That happens before the constructors of libraries run, because some of
 * them open files. Call the function once to link it; the call itself does nothing more. */
void stdfds_init(void);

#endif /* STREAMIT_LIB_BASE_STDFDS_H */
