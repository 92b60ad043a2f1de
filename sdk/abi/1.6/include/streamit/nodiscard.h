/* streamit/nodiscard.h -- marks a function that returns a status.
 *
 * Since C23 and C++17, the compiler warns if a caller ignores the status without a cast to void.
 * The mark has a header of its own, because the helpers also work with an older status.h.
 */
#ifndef STREAMIT_NODISCARD_H
#define STREAMIT_NODISCARD_H

#if (defined(__cplusplus) && __cplusplus >= 201703L) ||                                            \
    (defined(__STDC_VERSION__) && __STDC_VERSION__ >= 202311L)
#define STI_NODISCARD [[nodiscard]]
#else
#define STI_NODISCARD
#endif

#endif /* STREAMIT_NODISCARD_H */
