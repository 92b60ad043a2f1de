/* streamit/call.h -- any administrative call of streamit.proto, in libstreamit. client.h has the
 * rules for all functions. Newer calls, such as ListClients, have no function of their own.
 */
#ifndef STREAMIT_CALL_H
#define STREAMIT_CALL_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_CALL_IDEMPOTENT   0x1u /* retry also if the outcome of an attempt is unknown */
#define STI_CALL_FIRST_SERVER 0x2u /* use only the first address in the client's `servers` */

/* Make a unary call with the client's credentials, timeout and retries. The server forwards it to a
 * leader or a coordinator, if it needs one. Errors of single partitions stay in the response.
 * @param method    its name in the service StreamIt, such as "ListClients"
 * @param request   the serialized message; borrowed
 * @param flags     STI_CALL_*
 * @param response  returned: the serialized message, or NULL after an error. Release it with free
 * @return STI_OK; STI_E_INVALID_ARGUMENT (no such unary method, a malformed request, or an unknown
 * flag); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_call(struct sti_client *client, const char *method,
                                                const void *request, size_t request_len,
                                                uint32_t flags, void **response,
                                                size_t *response_len, struct sti_err *err);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_CALL_H */
