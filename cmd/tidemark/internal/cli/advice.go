package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/redact"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// advice completes the commands that a site's answers quote, so that they work when they are pasted.
//
// A command for this site gets the flags with which this command has reached the site. A command for another site gets a
// stored context of that site. Without such a context, it keeps that site's address if this command's key may work there
// too, as when a script uses one TIDEMARK_CREDS for all sites. Otherwise it gets --only-at, which works at that site and
// is refused at every other.
type advice struct {
	cli *cli

	mu        sync.Mutex
	known     *knownSites // nil until it is needed
	elsewhere []string    // the sites that commands with --only-at name
}

// redirect renders a text, and adds flags to its commands, so that each reaches the site that it is meant for when the user
// pastes it. If the running command has used no site, it adds nothing.
func (a *advice) redirect(ctx context.Context, text prose.Text) string {
	return hints.Redirect(text, func(step hints.Step) string {
		to, ok := a.cli.site.used()
		if !ok {
			return ""
		}
		a.mu.Lock()
		defer a.mu.Unlock()

		at := step.At
		forThisSite := at == (hints.Place{}) || at.URL == redact.URL(to.URL())
		if forThisSite || a.sites(ctx, to).here.IsHere(at) {
			// Only an operator may run these commands. At the site's own host, the local site's key is used instead.
			if !isOperator(to) && step.Is("failover", "failback") && a.cli.isLocal(ctx, to) {
				return a.flagsOf(ctx, a.cli.localTarget())
			}
			return a.flagsOf(ctx, to)
		}

		flags, onlyAt := a.sites(ctx, to).flagsFor(at)
		if onlyAt != "" && !slices.Contains(a.elsewhere, onlyAt) {
			a.elsewhere = append(a.elsewhere, onlyAt)
		}
		return flags
	})
}

// redirectError returns an error with the same code as err, in whose message the quoted tidemark commands have the
// flags that reach their sites. If some of those commands must be run at another site, the message also says so.
func (a *advice) redirectError(ctx context.Context, err error) error {
	message := a.redirect(ctx, prose.Of(err))
	if note := a.note(); note != "" {
		message += "; " + note
	}
	if message == err.Error() {
		return err
	}
	return fault.New(fault.CodeOf(err), "%s", message)
}

// note returns a sentence that tells the user where to run the suggested commands that cannot be run from this machine.
// It covers the commands that were suggested since the last call of note, and returns "" if there were none.
func (a *advice) note() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.elsewhere) == 0 {
		return ""
	}
	sites := strings.Join(a.elsewhere, ", ")
	a.elsewhere = nil
	return fmt.Sprintf("run each command with --only-at at the site that it names (%s), or first store a token from `access invite operator` there "+
		"with `tidemark context add NAME --token-file FILE` here, or your ssh login with `tidemark context add NAME --ssh root@HOST`", sites)
}

// flagsOf returns the flags, quoted for a shell, with which a suggested command reaches the running command's site. The
// parameter to holds the address and the key to use, and has a name only if it is a stored context.
func (a *advice) flagsOf(ctx context.Context, to contexts.Context) (flags string) {
	switch {
	case to.Name != "":
		return prose.Words("--"+contextFlag, to.Name)
	case a.cli.site.urlFile != "":
		flags = prose.Words("--nats-url", "@"+absolute(a.cli.site.urlFile))
	case redact.URL(to.URL()) != to.URL():
		// The URL has a password, which must not be printed. So the flags only name the site, and the user has to give
		// its address again.
		here := a.sites(ctx, to).here
		flags = hints.Place{Site: here.NameOf(here.Site.Name, here.Site.UUID)}.Flags()
	default:
		flags = hints.Place{URL: to.URL()}.Flags()
	}
	if to.Creds != "" {
		flags += " " + prose.Words("--creds", absolute(to.Creds))
	}
	if to.CA != "" {
		flags += " " + prose.Words("--nats-ca", absolute(to.CA))
	}
	return strings.TrimSpace(flags)
}

// sites returns what is known about this site, its peers and the stored contexts. Only the first call looks that up.
// The caller holds a.mu.
func (a *advice) sites(ctx context.Context, to contexts.Context) *knownSites {
	if a.known == nil {
		a.known = a.cli.lookUpSites(ctx, to)
	}
	return a.known
}

// knownSites holds what is needed to find the site that a suggested command is meant for, and a way to reach that site.
type knownSites struct {
	here   overview.Map // zero if the site did not answer
	stored []contexts.Context
	// ownKey is set if the command's key or authority is for this site alone, or is not passed on to a command with
	// --nats-url: it comes from a context, or from a site with --listen.
	ownKey bool
}

// lookUpSites collects what is needed to direct suggested commands to other sites: this site's peers, the user's stored
// contexts, and whether the key in use is for this site alone. It opens a connection of its own, because the connection
// of the running command may be closed already.
func (c *cli) lookUpSites(ctx context.Context, to contexts.Context) *knownSites {
	hasKeyOrCA := to.Creds != "" || to.CA != ""
	known := &knownSites{ownKey: to.Name != "" && hasKeyOrCA}
	s := c.client()
	defer s.Close()
	// After an error no peers are known, so the suggested commands for other sites keep the flags that they have.
	if here, err := s.Outline(ctx); err == nil {
		endpoint := here.Site.Endpoint
		known.here = here
		if endpoint.Authority != "" || (endpoint.Auth && to.Creds == "") {
			known.ownKey = true
		}
	}
	known.stored = contexts.UserStore().Readable()
	return known
}

// flagsFor returns the flags with which a suggested command reaches another site, the one that the parameter at
// describes. Empty flags mean that the command keeps the flags that it has. If the command cannot reach that site from
// this machine, the user has to run it there, and onlyAt names the site.
func (k *knownSites) flagsFor(at hints.Place) (flags, onlyAt string) {
	p, ok := k.here.PeerAt(at)
	if !ok {
		return "", at.Site
	}
	for _, c := range k.stored {
		sameSite := c.SiteUUID == p.Peer.Peer || (c.SiteUUID == "" && overview.ShareAddress(c.URL(), p.URL))
		mayRepair := c.Role == "" || c.Role == grants.RoleOperator
		if sameSite && mayRepair {
			return prose.Words("--"+contextFlag, c.Name), ""
		}
	}
	keyMayWorkThere := !k.ownKey && !p.OwnAuthority
	if at.URL != "" && keyMayWorkThere {
		return "", ""
	}
	onlyAt = k.here.NameOf(p.Site, p.Peer.Peer)
	return hints.Place{Site: onlyAt}.Flags(), onlyAt
}
