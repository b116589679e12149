// Package layout holds no code, only the tests of this module's structure.
//
// # Imports
//
// Packages import down, never up or sideways.
//
//	cmd, client, e2e ──> services ──> internal ──> events
//
// Services do not import each other, events imports nothing of ours, and JetStream is
// reached only through internal/stream/bus and internal/stream/natsd, which runs the server.
//
// Inside internal, the table in layout_test.go lists the areas that each area imports. It has no cycle and no unused entry.
// So the host imports no feature. Features do not import each other, except for fill. No service imports the areas
// that do the work of commands: recovery, guest, transfer and admin.
//
// # Budgets
//
// A file has at most 900 lines. A function has no budget, because one makes authors pack its lines.
//
// # Words
//
// Declared names, comments and messages avoid the words that words_test.go lists with their replacements.
//
// # Arrows between files
//
// A package whose files are layered says so in its comment, in a table under the heading "Files":
//
//	effects     service.go peer*.go
//	            fold.go
//	decisions   decide.go
//	state       state.go
//
// Every file but doc.go and the tests stands in one row. A file may use what is declared in its own row
// and in those below. A line without a title continues the row.
package layout
