/* store.h -- an instance of objects_s3, and its thread. */
#ifndef STREAMIT_OBJECTS_S3_STORE_H
#define STREAMIT_OBJECTS_S3_STORE_H

#include "probe.h"
#include "provider.h"

enum { S3_HASH_STEP_BYTES = 256 << 10 }; /* MD5 takes 0.4 ms for this */

struct s3_store {
    struct object_calls calls; /* first */
    CURLM *multi;
    pthread_t thread;
    _Atomic bool must_reread; /* a reload asks for the credentials to be read again */

    /* The rest belongs to the thread. */
    struct s3_client client;
    uint64_t reread_due_us;
    unsigned generation;                   /* counts the changes of the credentials */
    struct list waiting, hashing, running; /* puts wait for the probe, and are then hashed */
    bool has_finished;                     /* a job was finished in this iteration of the loop */
    enum { S3_UNPROBED, S3_PROBING, S3_PROBED } state;
    struct s3_probe probe;
    char chunk[S3_HASH_STEP_BYTES];

    /* Temporary credentials. Times are monotonic. */
    struct s3_provider provider;
    struct list delayed; /* transfers that wait for the end of a fetch */
    uint64_t fetched_us; /* the end of the last fetch; 0: there was none */
    int64_t renewal_ms;  /* from then until the next one, unless a transfer is delayed */
    int64_t backoff_ms;  /* 0 unless the last fetch failed or gave expired credentials */
};

/* The thread, with the store as `arg`. It runs the jobs of `calls`, and ends when those are
 * stopping. */
void *s3_store_main(void *arg);

#endif /* STREAMIT_OBJECTS_S3_STORE_H */
