/* thread_check.h -- tells ThreadSanitizer that a tag moves to another thread through gRPC, whose
 * code it cannot see. Has no effect in other builds. */
#ifndef STREAMIT_TRANSPORT_GRPC_CORE_THREAD_CHECK_H
#define STREAMIT_TRANSPORT_GRPC_CORE_THREAD_CHECK_H

#if __has_feature(thread_sanitizer)
void __tsan_acquire(void *address);
void __tsan_release(void *address);
#define grpccore_thread_release(tag) __tsan_release(tag)
#define grpccore_thread_acquire(tag) __tsan_acquire(tag)
#else
#define grpccore_thread_release(tag) ((void)(tag))
#define grpccore_thread_acquire(tag) ((void)(tag))
#endif

#endif /* STREAMIT_TRANSPORT_GRPC_CORE_THREAD_CHECK_H */
