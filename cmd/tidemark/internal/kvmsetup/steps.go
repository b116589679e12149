package kvmsetup

import (
	"context"
	"io"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/prose"
)

// inputBytesMax bounds a token or a list of URLs.
const inputBytesMax = 1 << 20

// The steps that one host asks of the other.
const (
	stepStartGateway  = "start_gateway"  // CONTEXTS
	stepStageURLs     = "stage_urls"     // SITE SETTING, and the URLs as input
	stepUseURLs       = "use_urls"       // SITE
	stepAddRepository = "add_repository" // SITE REPOSITORY, and its file as input
)

// step runs one named step of the set-up at this host. The caller may be the set-up of the previous release at the other
// host, so the names and arguments of steps must never change.
func (s setup) step(ctx context.Context, name string, args []string) error {
	switch {
	case name == stepStartGateway && len(args) == 1:
		return s.startGateway(ctx, args[0])
	case name == stepStageURLs && len(args) == 2:
		return s.stageURLs(ctx, args[0], args[1])
	case name == stepUseURLs && len(args) == 1:
		return s.useURLs(ctx, args[0])
	case name == stepAddRepository && len(args) == 2:
		return s.addRepository(ctx, args[0], args[1])
	}
	s.warnf("%s: at %s there is no step %s with %d arguments: if the other host runs a release before 0.6.0, upgrade it through 0.6.0",
		program, s.hostname, prose.Words(name), len(args))
	return exitError(exitUnknown)
}

func readInput(from io.Reader) (string, error) {
	text, err := fileio.ReadLimited(from, inputBytesMax)
	if err != nil {
		return "", fault.New(fault.Usage, "read the input: %w", err)
	}
	return string(text), nil
}
