/* encoding.h -- what the encoders for Avro and Protobuf share: errors that name a field,
 * and scalars. */
#ifndef STREAMIT_LIB_SERDE_ENCODING_H
#define STREAMIT_LIB_SERDE_ENCODING_H

#include "decoding.h"
#include "number.h"

/* Where an encoder is in a JSON value. */
struct encoding_path {
    int depth;
    const char *names[DECODING_DEPTH_MAX]; /* the field of each level, or NULL */
    struct sti_err *err;
};

/* Set an error that names the current field. @return STI_E_INVALID_ARGUMENT */
[[nodiscard]] STI_PRINTF(2, 3) int encoding_refuse(const struct encoding_path *path,
                                                   const char *format, ...);

static inline uint64_t encoding_zigzag(int64_t value)
{
    return (uint64_t)value << 1 ^ (value < 0 ? UINT64_MAX : 0);
}

/* Like encoding_refuse, for a value that does not fit the type `expected`. */
int encoding_misfit(const struct encoding_path *path, const struct jnode *value,
                    const char *expected, bool is_base64);
/* Append a number, "NaN", "Infinity" or "-Infinity" in IEEE 754, little-endian.
 * @return false, with nothing written, if the value does not fit; see number_to_real */
bool encoding_real(struct buffer *out, bool is_float, const struct jnode *value);

#endif /* STREAMIT_LIB_SERDE_ENCODING_H */
