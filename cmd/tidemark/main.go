// Command tidemark runs a Tidemark site and administers it.
//
// The code is in the packages under internal. Start with these:
//
//   - cli defines the commands and prints their results, with one file for each noun.
//   - server runs one process of a site, or a gateway.
//   - admin is the client with which commands reach a site.
//   - journalio, demo, bench and compare do the work of the larger commands.
//
// The others parse flags and configuration files, and format output.
package main

import "tidemark/cmd/tidemark/internal/cli"

func main() { cli.Main(timeouts()) }
