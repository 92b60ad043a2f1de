/* huge_pages.c -- maps the blocks of huge_pages.h. */
#include "huge_pages.h"

#include <stddef.h>
#include <sys/mman.h>

#include "lib/base/poison.h"

static const size_t huge_page = 2 * (size_t)BLOCK_BYTES;

/* Map memory at the boundary of a huge page. Only Linux 6.7 and later align it by themselves. */
static uint8_t *map_huge_page(void)
{
    uint8_t *map =
        mmap(NULL, 2 * huge_page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (map == MAP_FAILED) {
        return NULL;
    }

    size_t before = -(uintptr_t)map % huge_page;
    uint8_t *page = map + before;

    if (before > 0) {
        (void)munmap(map, before);
    }

    (void)munmap(page + huge_page, huge_page - before);
    (void)madvise(page, huge_page, MADV_HUGEPAGE);
    memory_poison(page, huge_page);
    return page;
}

uint8_t *block_new(uint8_t **spare)
{
    uint8_t *block = *spare;
    if (block != NULL) {
        *spare = NULL;
        return block;
    }

    /* A huge page has room for two blocks. */
    block = map_huge_page();
    if (block != NULL) {
        *spare = block + BLOCK_BYTES;
    }
    return block;
}

void block_free(uint8_t *block)
{
    if (block != NULL) {
        memory_unpoison(block, BLOCK_BYTES);
        (void)munmap(block, BLOCK_BYTES);
    }
}
