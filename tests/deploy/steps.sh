# `steps PAGE REASON` prints the page's blocks with that reason, and the hidden checks between them.
steps() {
    awk -v fence="\`\`\`sh no-run=\"$2\"" -v checks="${3:-}" '
        /^```/ { inside = $0 == fence; next }
        inside { print }
        checks && sub(/^<!-- deploy: /, "") { sub(/ -->$/, ""); print }' "$1"
}
