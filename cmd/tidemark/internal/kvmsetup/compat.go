package kvmsetup

import (
	"context"
	"os"

	"tidemark/internal/proto/hints"
)

// earlierStep runs a step of the set-up that only another host of release 0.4.0 or 0.5.0 asks for. In those releases
// the set-up is a shell script, which calls such steps by name over ssh.
func (s setup) earlierStep(ctx context.Context, name string, args []string) error {
	here := s.here()
	switch {
	case name == "site_name" && len(args) == 0:
		own, err := here.site(ctx)
		if err == nil {
			s.sayf("%s", own.Name)
		}
		return err
	case name == "site":
		return s.passOn(here.run(ctx, "", atSite(args...)...))
	case name == "quietly" && len(args) > 0 && args[0] == "site":
		return here.do(ctx, atSite(args[1:]...)...)
	case name == "token":
		r := here.run(ctx, "", atSite(args...)...)
		if err := here.failure(r); err != nil {
			return err
		}
		return s.passOn(result{out: r.out})
	case name == "create_pool" && len(args) == 1:
		return here.createPool(ctx, args[0])
	case name == "has_context" && len(args) == 2:
		folder, contextName := args[0], args[1]
		if _, err := os.Stat(s.path(folder + "/tidemark/context/" + contextName + "/context.json")); err != nil {
			return exitError(exitFailed)
		}
		return nil
	case name == "add_context" && len(args) == 2:
		token, err := readInput(s.in)
		if err != nil {
			return err
		}
		contexts := store{host: here, folder: args[0]}
		add := contexts.command("context", "add", args[1], "--token-file", "-")
		return here.failure(here.run(ctx, token, add...))
	}
	s.warnf("%s: at %s there is no step %s with %d arguments", program, s.hostname, hints.Words(name), len(args))
	return exitError(exitUnknown)
}
