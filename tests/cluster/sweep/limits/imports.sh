# Records and workbooks of exact sizes.

# `record FORMAT BYTES` imports a record of that size and a small one. An ignored field has most of the bytes.
record() {
    case $1 in
        json) padded $2 "{\"id\":\"$1-$2\",\"rest\":\"" '"}'; printf '\n{"id":"%s"}\n' $1-$2-next ;;
        csv) echo id,rest; padded $2 $1-$2, ''; printf '\n%s,x\n' $1-$2-next ;;
    esac > records.$1
    isx campaign import records.$1 --key-field id --ignore rest || return
    holds campaign $1-$2 "{\"id\":\"$1-$2\"}"
}

# `oversize FORMAT`: a record of 64 MiB is skipped, and a longer one stops the import. The reader checks once per chunk.
oversize() {
    fails 10 '1 record was rejected' record $1 $((64 << 20))
    isx campaign get $1-$((64 << 20))-next
    fails 17 'longer than 64 MiB' record $1 $((65 << 20))
    fails 3 '' isx campaign get $1-$((65 << 20))-next
}
# `little BYTES NUMBER` writes a little-endian integer.
little() { local at; for ((at = 0; at < $1; at++)); do printf "\\x$(printf %02x $(($2 >> 8 * at & 255)))"; done; }
# `part NAME [stored]` appends standard input to the zip archive that `parts` and `directory` make up. gzip computes the CRC.
part() {
    if [ -n "$2" ]; then tee body | gzip -1 > packed; else gzip -1 > packed; tail -c +11 packed | head -c -8 > body; fi
    {
        little 2 20; little 2 0; little 2 $([ -n "$2" ] && echo 0 || echo 8); little 2 0; little 2 33
        tail -c 8 packed | head -c 4; little 4 $(wc -c < body); tail -c 4 packed; little 2 ${#1}; little 2 0
    } > header
    { printf 'PK\1\2'; little 2 20; cat header; little 10 0; little 4 $(wc -c < parts); printf $1; } >> directory
    { printf 'PK\3\4'; cat header; printf $1; cat body; } >> parts
}
# `xml BYTES START END` has comments between its start and its end.
xml() {
    local gap=$(($1 - ${#2} - ${#3}))
    printf %s "$2"; yes "<!--$(text 1016)-->" | head -n $((gap / 1024)); text $((gap % 1024)) ' '; printf %s "$3"
}
# `workbook KEY SHEET_BYTES OTHER_XML_BYTES [FILE_BYTES]` imports one row, which is at the end of its sheet.
workbook() {
    local type=http://schemas.openxmlformats.org/officeDocument/2006/relationships
    local root="<Relationships><Relationship Id=\"r1\" Type=\"$type/officeDocument\" Target=\"xl/workbook.xml\"/></Relationships>"
    local book="<workbook xmlns:r=\"$type\"><sheets><sheet name=\"S\" sheetId=\"1\" r:id=\"r1\"/></sheets></workbook>"
    local links="<Relationships><Relationship Id=\"r1\" Type=\"$type/worksheet\" Target=\"worksheets/sheet1.xml\"/></Relationships>"
    local rows='<row r="1"><c r="A1" t="s"><v>0</v></c></row><row r="2"><c r="A2" t="s"><v>1</v></c></row>'
    : > parts; : > directory
    printf %s "$root" | part _rels/.rels
    printf %s "$book" | part xl/workbook.xml
    printf %s "$links" | part xl/_rels/workbook.xml.rels
    xml $2 '<worksheet><sheetData>' "$rows</sheetData></worksheet>" | part xl/worksheets/sheet1.xml
    xml $(($3 - ${#root} - ${#book} - ${#links})) '<sst>' "<si><t>id</t></si><si><t>$1</t></si></sst>" | part xl/sharedStrings.xml
    # The last part's two headers and the end of the archive take 108 bytes.
    text $((${4:-0} ? $4 - $(cat parts directory | wc -c) - 108 : 0)) | part image stored
    {
        cat parts directory; printf 'PK\5\6'; little 4 0; little 2 6; little 2 6
        little 4 $(wc -c < directory); little 4 $(wc -c < parts); little 2 0
    } > book.xlsx
    [ -z "$4" ] || same $(wc -c < book.xlsx) $4
    isx campaign import book.xlsx
    holds campaign $1 "{\"id\":\"$1\"}"
}
workbook_bytes() { workbook file$1 1000 1000 $1; }
sheet_bytes() { workbook sheet$1 $1 1000; }
shared_bytes() { workbook shared$1 1000 $1; }
