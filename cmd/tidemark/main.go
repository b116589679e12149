// Command tidemark runs a Tidemark site and administers it.
//
// The packages under cmd/tidemark/internal parse flags, print, and assemble a process. Start with these:
//
//   - cli defines the commands and prints their results, with one file for each noun.
//   - server runs one process of a site, or a gateway.
//   - demo, bench and compare start sites, to show and to measure them.
//
// Commands reach a site through tidemark/internal/admin. The work of the larger ones is beside that package, in
// recovery, guest and transfer.
package main

import "tidemark/cmd/tidemark/internal/cli"

func main() { cli.Main(timeouts()) }
