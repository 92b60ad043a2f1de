/* log_fixture.c -- reads, changes and copies the files of a partition, for tests. */
#include "log_fixture.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/log_files.h"

uint8_t *fixture_slurp(const char *path, size_t *len)
{
    int fd = open(path, O_RDONLY);
    struct stat st = {0};

    assert_true(fd >= 0);
    assert_int_equal(fstat(fd, &st), 0);
    uint8_t *data = malloc((size_t)st.st_size + 1);
    assert_non_null(data);
    assert_int_equal(read(fd, data, (size_t)st.st_size), st.st_size);

    close(fd);
    *len = (size_t)st.st_size;
    return data;
}

void fixture_spill(const char *path, const void *data, size_t len)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC, 0640);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, data, len), len);
    close(fd);
}

void fixture_segment_path(const struct fixture *fx, const char *topic, int64_t base,
                          const char *suffix, char *out, size_t len)
{
    char name[STI_LOG_NAME_LEN];
    sti_log_name(name, base, suffix);
    fixture_path(fx, topic, name, out, len);
}

static void empty_folder(const char *path)
{
    DIR *dir = opendir(path);
    struct dirent *entry;

    while (dir != NULL && (entry = readdir(dir)) != NULL) {
        (void)unlinkat(dirfd(dir), entry->d_name, 0);
    }

    if (dir != NULL) {
        closedir(dir);
    }
    (void)mkdir(path, 0755);
}

/* Give the list of segments another topic's id and, unless NULL, another boot. */
static void list_adopt(const struct fixture *fx, const char *topic, const char *boot_id)
{
    struct sti_recovery_point point;
    struct sti_log_segment entries[64];
    char path[600], text[8192];
    size_t len, at;

    fixture_path(fx, topic, STI_FILE_RECOVERY, path, sizeof path);
    if (access(path, F_OK) != 0) {
        return;
    }

    uint8_t *data = fixture_slurp(path, &len);
    data[len] = '\0';
    if (sti_recovery_point_parse((char *)data, len, &point, &at, NULL, NULL) == STI_OK) {
        assert_true(point.segment_count <= countof(entries));
        for (uint32_t i = 0; i < point.segment_count; i++) {
            assert_true(sti_recovery_segment_next((char *)data, &at, &entries[i]));
        }

        memset(point.topic_id, topic[0], sizeof point.topic_id); /* as fixture_open gives them */
        if (boot_id != NULL) {
            (void)snprintf(point.boot_id, sizeof point.boot_id, "%s", boot_id);
        }

        int n = sti_recovery_point_format(text, sizeof text, &point, entries);
        assert_true(n > 0);
        fixture_spill(path, text, (size_t)n);
    }

    free(data);
}

void fixture_copy_folder(const struct fixture *fx, const char *from, const char *to)
{
    char path[300], other[600];
    struct dirent *entry;

    fixture_path(fx, to, "", path, sizeof path);
    empty_folder(path);
    fixture_path(fx, from, "", path, sizeof path);
    DIR *dir = opendir(path);
    assert_non_null(dir);

    while ((entry = readdir(dir)) != NULL) {
        if (entry->d_name[0] == '.' || strcmp(entry->d_name, STI_FILE_META) == 0) {
            continue; /* the topic id is another one's */
        }

        size_t len;
        fixture_path(fx, from, entry->d_name, other, sizeof other);
        uint8_t *data = fixture_slurp(other, &len);
        fixture_path(fx, to, entry->d_name, other, sizeof other);
        fixture_spill(other, data, len);
        free(data);
    }

    closedir(dir);
    list_adopt(fx, to, NULL);
}

void fixture_other_boot(const struct fixture *fx, const char *topic)
{
    list_adopt(fx, topic, "00000000-0000-0000-0000-000000000000");
}

void fixture_reboot(const struct fixture *fx, const char *topic, int64_t recovery_point)
{
    struct sti_recovery_point point = {.recovery_point = recovery_point,
                                       .boot_id = "00000000-0000-0000-0000-000000000000"};
    char path[300], text[300];
    int len = sti_recovery_point_format(text, sizeof text, &point, NULL);

    assert_true(len > 0);
    fixture_path(fx, topic, STI_FILE_RECOVERY, path, sizeof path);
    fixture_spill(path, text, (size_t)len);
}
