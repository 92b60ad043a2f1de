/* lock_inversion.c -- takes two locks in both orders. ThreadSanitizer must report that with the
 * options of the tests. */
#include <pthread.h>

static void lock_both(pthread_mutex_t *outer, pthread_mutex_t *inner)
{
    pthread_mutex_lock(outer);
    pthread_mutex_lock(inner);
    pthread_mutex_unlock(inner);
    pthread_mutex_unlock(outer);
}

int main(void)
{
    static pthread_mutex_t first = PTHREAD_MUTEX_INITIALIZER;
    static pthread_mutex_t second = PTHREAD_MUTEX_INITIALIZER;

    lock_both(&first, &second);
    lock_both(&second, &first);
    return 0;
}
