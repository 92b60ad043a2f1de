# Print the findings of clang-tidy that count, and fail if there is one. The files are lint-new-checks.txt, the output
# of new-lines.sh, and that of clang-tidy. `status` is the exit status of clang-tidy.

FILENAME == ARGV[1] { new_check[$1] = 1; next }
FILENAME == ARGV[2] { first[$1, ++ranges[$1]] = $2; last[$1, ranges[$1]] = $3; next }

# The path is absolute, and may have "..".
function is_new(path, line,    file, i)
{
    while (sub(/\/[^\/.][^\/]*\/\.\.\//, "/", path)) {}
    for (file in ranges) {
        if (substr(path, length(path) - length(file)) == "/" file) {
            for (i = 1; i <= ranges[file]; i++) {
                if (line >= first[file, i] && line <= last[file, i]) return 1
            }
        }
    }
    return 0
}

# A finding lists its check and the aliases of that.
/^[^ ]+:[0-9]+:[0-9]+: (error|warning): .*\]$/ {
    split($1, place, ":")
    split(substr($NF, 2, length($NF) - 2), names, ",")
    is_exempt = 0
    for (n in names) {
        if (names[n] in new_check) is_exempt = !is_new(place[1], place[2] + 0)
    }
    exempt += is_exempt
    counted += !is_exempt
}

/^([0-9]+ warnings? (generated|treated)|Suppressed |Use -header)/ { next }
/^(error: |Error while processing)/ { is_exempt = 0; counted++ }
!is_exempt { print }

END { exit counted > 0 || status > 1 || (status == 1 && exempt == 0) }
