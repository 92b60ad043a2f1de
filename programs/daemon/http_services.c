/* http_services.c -- adds the HTTP plugins and their listeners to a node, for `make run`.
 *
 * They are not in etc/standalone.cfg, because scripts run several nodes from that file by setting
 * its three ports. And a developer may run a schema registry on the usual port already, which must
 * not keep the node from starting.
 */
#include "http_services.h"

#include <apr_strings.h>
#include <stdcountof.h>
#include <string.h>
#include <unistd.h>

#include "kernel/config/config.h"
#include "lib/base/listen.h"

#define LISTENER_FILE "transport_http.so"

static struct service {
    const char *title, *handler, *listener;
    uint16_t usual_port;
    /* The port is tried only once, because in a reload the node itself has it. */
    bool was_tried, is_in_use;
} services[] = {{.title = "Records over HTTP",
                 .handler = "http_records",
                 .listener = "transport_http",
                 .usual_port = 8082},
                {.title = "Schema registry",
                 .handler = "schema_registry",
                 .listener = "registry_http",
                 .usual_port = 8081}};

enum { SERVICES = countof(services) };

static bool port_is_in_use(uint16_t port)
{
    int fds[LISTEN_SOCKETS_MAX];
    struct sti_err err;

    int rc = listen_dual_stack(listen_unshared, NULL, "localhost", port, fds, &err);
    for (size_t i = 0; rc == STI_OK && i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) {
        (void)close(fds[i]);
    }
    return rc == STI_E_IN_USE;
}

static bool has_instance(const struct kernel_config *config, const char *name)
{
    for (size_t i = 0; i < kernel_config_instance_count(config); i++) {
        if (strcmp(kernel_config_instance(config, i), name) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_installed(apr_pool_t *pool, const char *plugin_dir, const char *file)
{
    return access(apr_pstrcat(pool, plugin_dir, "/", file, NULL), F_OK) == 0;
}

static void set_option(struct kernel_config *config, const struct service *service,
                       const char *option, const char *value)
{
    const char *path =
        apr_psprintf(kernel_config_pool(config), "plugins.%s.%s", service->listener, option);
    kernel_config_override(config, path, value, "--http-services");
}

void serde_add(struct kernel_config *config, const char *plugin_dir)
{
    if (!has_instance(config, "serde") &&
        is_installed(kernel_config_pool(config), plugin_dir, "serde.so")) {
        kernel_config_instance_add(config, "serde", "serde.so");
    }
}

void http_services_add(struct kernel_config *config, const char *plugin_dir)
{
    apr_pool_t *pool = kernel_config_pool(config);

    serde_add(config, plugin_dir);
    for (struct service *service = services; service < services + SERVICES; service++) {
        if (has_instance(config, service->handler) || has_instance(config, service->listener)) {
            continue;
        }

        /* A build leaves out the plugins whose libraries the system lacks. */
        const char *file = apr_pstrcat(pool, service->handler, ".so", NULL);
        if (!is_installed(pool, plugin_dir, file) ||
            !is_installed(pool, plugin_dir, LISTENER_FILE)) {
            continue;
        }

        if (!service->was_tried) {
            service->was_tried = true;
            service->is_in_use = port_is_in_use(service->usual_port);
        }

        kernel_config_instance_add(config, service->handler, file);
        kernel_config_instance_add(config, service->listener, LISTENER_FILE);
        set_option(config, service, "handler", service->handler);
        set_option(config, service, "host", "localhost");
        set_option(config, service, "port",
                   apr_itoa(pool, service->is_in_use ? 0 : service->usual_port));
    }
}

void http_services_print(struct kernel_node *node)
{
    for (const struct service *service = services; service < services + SERVICES; service++) {
        const char *port = strrchr(kernel_node_address(node, service->listener), ':');
        if (port == NULL) {
            continue;
        }

        printf("%s: http://localhost%s", service->title, port);
        if (service->is_in_use) {
            printf(" (port %d is in use by another program)", service->usual_port);
        }
        (void)putchar('\n');
    }
}
