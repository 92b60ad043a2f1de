/* loaded.c -- loads a replication plugin from a file, in place of replication_isr.
 *
 * The linker has redirected the blocking calls of this program to the virtual host. Those of a
 * loaded file go to the C library, where they would block the only thread. So this file overwrites
 * their addresses in the plugin's table of imports, and in those of the libraries that it has
 * loaded.
 */
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <link.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "kernel/node.h"
#include "sim.h"
#include "streamit/replication.h"

const struct sti_plugin *sim_replication;

/* The build defines WRAPPED_CALLS as X(name) for each call. Only their addresses are used. */
#define X(name) extern void wrapped_##name(void) __asm__("__wrap_" #name);
WRAPPED_CALLS
#undef X

static void refuse_thread(void)
{
    puts("the plugin starts a thread, which cannot be simulated: use the host's executor");
    (void)fflush(stdout);
    _exit(1);
}

static const struct {
    const char *name;
    void (*function)(void);
} redirects[] = {
#define X(name) {#name, wrapped_##name},
    WRAPPED_CALLS{"pthread_create", refuse_thread}};

/* The value of an entry of the dynamic section, or 0. glibc has made addresses absolute. */
static uintptr_t dynamic_entry(const struct link_map *map, int tag)
{
    const ElfW(Dyn) *entry = map->l_ld;
    while (entry->d_tag != DT_NULL && entry->d_tag != tag) {
        entry++;
    }
    return entry->d_tag == tag ? entry->d_un.d_ptr : 0;
}

/* NOLINTBEGIN(performance-no-int-to-ptr): ELF has addresses as numbers */
/* Redirect the imports of one table of relocations. @return false if its page is not writable */
static bool redirect(const struct link_map *map, int table_tag, int size_tag)
{
    const Elf64_Rela *rows = (const void *)dynamic_entry(map, table_tag);
    const Elf64_Sym *symbols = (const void *)dynamic_entry(map, DT_SYMTAB);
    const char *names = (const void *)dynamic_entry(map, DT_STRTAB);
    uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    for (size_t i = 0; i < dynamic_entry(map, size_tag) / sizeof *rows; i++) {
        const char *name = names + symbols[ELF64_R_SYM(rows[i].r_info)].st_name;
        uintptr_t at = map->l_addr + rows[i].r_offset;
        for (size_t j = 0; j < countof(redirects); j++) {
            if (strcmp(name, redirects[j].name) != 0) {
                continue;
            }
            if (mprotect((void *)(at - at % page), page, PROT_READ | PROT_WRITE) != 0) {
                return false;
            }
            memcpy((void *)at, &redirects[j].function, sizeof redirects[j].function);
        }
    }
    return true;
}
/* NOLINTEND(performance-no-int-to-ptr) */

static void check_interface(void *has_many, const char *file, const struct sti_plugin *plugin)
{
    (void)file;
    for (const struct sti_iface *const *iface = plugin->provides; iface != NULL && *iface != NULL;
         iface++) {
        *(bool *)has_many |= strcmp((*iface)->id, STI_REPLICATION_ID) == 0 &&
                             ((*iface)->caps & STI_REPLICATION_MANY) != 0;
    }
}

static int load(const char *file, struct sti_err *err)
{
    char path[PATH_MAX];
    struct link_map *map;
    bool has_many = false;
    if (realpath(file, path) == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: %s", file, strerror(errno));
    }
    /* Before the kernel's check, which would otherwise load the plugin's libraries first. */
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    int rc = kernel_plugin_visit(path, check_interface, &has_many, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!has_many || library == NULL || dlinfo(library, RTLD_DI_LINKMAP, &map) != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "%s does not provide streamit.replication with STI_REPLICATION_MANY",
                           file);
    }
    for (; map != NULL; map = map->l_next) {
        if (!redirect(map, DT_JMPREL, DT_PLTRELSZ) || !redirect(map, DT_RELA, DT_RELASZ)) {
            return sti_err_set(err, STI_E_IO, "%s: mprotect: %s", map->l_name, strerror(errno));
        }
    }
    sim_replication = dlsym(library, "sti_plugin");
    return STI_OK;
}

void sim_replication_load(const char *file)
{
    struct sti_err err;
    if (load(file, &err) != STI_OK) {
        fprintf(stderr, "sim_cluster: --replication: %s\n", err.msg);
        exit(2);
    }
}
