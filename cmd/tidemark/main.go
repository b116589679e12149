// Command tidemark runs a Tidemark site and administers it.
//
// The packages under cmd/tidemark/internal parse flags, print, and assemble a process. Start with these:
//
//   - cli defines the commands and prints their results, with one file for each noun.
//   - server runs one process of a site, or a gateway.
//   - restartcheck predicts which clients this host's units would refuse after a restart.
//   - demo, bench and compare start sites, to show and to measure them.
//   - kvmsetup is tidemark-kvm-setup, which sets up two KVM hosts.
//
// Commands reach a site through tidemark/internal/admin. The work of the larger ones is beside that package, in
// recovery, guest and transfer.
package main

import (
	"os"

	"tidemark/cmd/tidemark/internal/cli"
	"tidemark/cmd/tidemark/internal/kvmsetup"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == kvmsetup.Command { // it shares no flags, messages or exit codes with the others
		os.Exit(kvmsetup.Main(os.Args[2:]))
	}
	cli.Main(timeouts())
}
