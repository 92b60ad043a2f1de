/* streamit/fault.h -- named points at which a test can make a fault build fail, wait or crash.
 *
 *     int rc = STI_FAULT("segment.append.after_write");
 *     if (rc == 0 && fdatasync(fd) != 0) { rc = errno; }
 *
 * Put STI_FAULT where an outside call can fail. Its value is an errno or 0, and the code treats it
 * as the result of that call. Put STI_CRASH_POINT where the process could die between two steps; it
 * has no value.
 *
 * Without STREAMIT_FAULTS=1 both are constants, and leave no branch, name or symbol in the binary.
 * In a fault build the names are in the section `sti_fault_points`, where tools/fault_points.py
 * finds them. Environment variables control the points:
 *
 *     STREAMIT_FAULT       rules, separated by ';':   point:action[@when]
 *         point            a name, or a prefix and '*'
 *         action           kill (SIGKILL), sleep=<ms>, or an errno: EIO ENOSPC EDQUOT EFBIG EMFILE
 *                          ENFILE ENOMEM EROFS EACCES EINTR
 *         when             N    only the Nth time that the rule matches (default: @1)
 *                          N+   the Nth time and all later ones
 *                          pP   each time with probability P, from 0 to 1
 *     STREAMIT_FAULT_SEED  the seed for probabilities (default: 1)
 *     STREAMIT_FAULT_LOG   a file; "<point> <action> <matches>\n" is appended before a rule acts
 *
 * An invalid rule ends the process with a message on stderr. Each shared library has its own rules
 * and counters, which matters only for rules with '*'.
 *
 * A name has the form <area>.<step>, in lower case. It occurs once in the source and is never
 * reused.
 *
 * Unit tests compile the code under test with STI_FAULT_TESTED and link streamit_fault. They can
 * then set a hook, which replaces the environment variables.
 *
 * Threads: any, but never a signal handler.
 */
#ifndef STREAMIT_FAULT_H
#define STREAMIT_FAULT_H

#ifndef STREAMIT_FAULTS
#define STREAMIT_FAULTS 0
#endif

#ifdef __cplusplus
extern "C" {
#endif

#if STREAMIT_FAULTS || defined(STI_FAULT_TESTED)

/* Evaluate the rules for a point. @return an errno, or 0 */
int sti_fault_hit(const char *point);
/* List the points of this library or program. Pass NULL for the first one, or a point for the one
 * after it. @return a static name, or NULL after the last point */
const char *sti_fault_next(const char *point);
/* Set the function that decides at each point; NULL restores the environment's rules.
 * @return the previous hook */
int (*sti_fault_set_hook(int (*hook)(const char *point)))(const char *point);

#define STI_FAULT(point)                                                                           \
    (__extension__({                                                                               \
        static const char sti_fault_name_[] __attribute__((used, section("sti_fault_points"))) =   \
            point;                                                                                 \
        sti_fault_hit(sti_fault_name_);                                                            \
    }))

#else

#define STI_FAULT(point) 0

#endif

#define STI_CRASH_POINT(point) ((void)STI_FAULT(point))

#ifdef __cplusplus
}
#endif

#endif /* STREAMIT_FAULT_H */
