// Package journaltext defines the text form of journal entries, which `decode` and `events` show, `journal export`
// writes and `journal import` reads.
//
// An event is a JSON object with its kind and its fields, under their names from package events in snake case. One
// table (event.go) serves both directions.
//
// An export is a file of lines. Empty lines and lines that begin with '#' are comments. Every other line is an entry:
// its length in decimal digits, a space, one JSON document of that many bytes, and a newline (line.go). Besides the
// numbers of images and snapshots, it has the names that they had at the time (names.go), because the numbers differ in
// another directory. An entry's request and notice are shown and parsed, but an import leaves them out.
package journaltext
