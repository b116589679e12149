//go:build long

package e2e_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// wayOut is advice that a message can give, and how an operator follows it. take gets the pattern's groups, and the node
// that the message names or comes from.
type wayOut struct {
	says *regexp.Regexp
	take func(s *sweptSite, n *site, groups []string)
}

var waysOut = []wayOut{
	{regexp.MustCompile(`(/\S+) [^:]*: remove it\b`), removeNamed},
	{regexp.MustCompile(`(?:remove|delete) (/[^\s,;]+)`), removeNamed},
	{regexp.MustCompile(`(?:copied to|is in|are in) (/[^\s:]+): .*(?:remove the|delete that) folder`), removeNamed},
	{regexp.MustCompile(`is the store of node .* or an empty --data`), func(s *sweptSite, n *site, _ []string) { removeAll(s.t, n.data()) }},
	{regexp.MustCompile(`tidemark .*access compare`), func(s *sweptSite, _ *site, _ []string) { s.nodes[0].run("access", "compare", "--accept") }},
	{regexp.MustCompile(`tidemark .*scrub `), func(s *sweptSite, _ *site, _ []string) { s.nodes[0].run("scrub", clusterDirectory, "--wait") }},
	{regexp.MustCompile(`files? that its metadata do not know.*delete them`), func(s *sweptSite, n *site, _ []string) {
		strays, _ := filepath.Glob(filepath.Join(n.data(), "replicas", "*", "layers", "*.stray"))
		removeNamed(s, n, append([]string{""}, strays...))
	}},
}

// removeNamed removes files, if they are a node's.
func removeNamed(s *sweptSite, _ *site, groups []string) {
	for _, name := range groups[1:] {
		if !slices.ContainsFunc(s.nodes, func(n *site) bool { return strings.HasPrefix(filepath.Clean(name), n.data()) }) {
			s.t.Fatalf("the advice is to remove %s", name)
		}
		removeAll(s.t, name)
	}
}

// follow takes the way out that a message names, and reports whether it names one.
func (s *sweptSite) follow(message string, n *site) bool {
	for _, way := range waysOut {
		if groups := way.says.FindStringSubmatch(message); groups != nil {
			s.t.Logf("WAY OUT: %s", message)
			way.take(s, n, groups)
			return true
		}
	}
	return false
}

// restartEnded follows the last words of each node that has ended by itself, and starts it again.
func (s *sweptSite) restartEnded(nodes []*site) {
	for _, n := range nodes {
		if !wait.Fired(n.ended) {
			continue
		}
		log, _ := os.ReadFile(n.log)
		lines := strings.Split(strings.TrimSpace(string(log)), "\n")
		if last := lines[len(lines)-1]; !s.follow(last, n) {
			s.t.Fatalf("NO WAY OUT: %s has ended with: %s", n.node(), last)
		}
		n.launch()
	}
}

// heal takes the ways out that the site names, until it is healthy and every copy has the guest's data.
func (s *sweptSite) heal() {
	s.t.Helper()
	awaitEvery(s.t, 500*time.Millisecond, 2*waitTimeout, "the site heals", func() error {
		s.restartEnded(s.nodes)
		used := s.use()
		if err := errors.Join(used, s.followStatus()); err != nil {
			return err
		}
		scrubbed, err := try[api.ScrubResult](s.nodes[0], "scrub", clusterDirectory, "--wait")
		if err != nil || len(scrubbed.Copies) != len(s.nodes) || scrubbed.NotScrubbed() != nil {
			return unless(false, "the scrub: %+v, %v", scrubbed, err)
		}
		return errors.Join(s.checkCopies(), s.followStatus())
	})
}

// demandOneKey checks that no node has made itself another key, which the site's peers would refuse.
func (s *sweptSite) demandOneKey() {
	for _, n := range s.nodes {
		if n.stored("site.nk") != s.nodes[0].stored("site.nk") {
			s.t.Errorf("%s and %s have different keys", n.node(), s.nodes[0].node())
		}
	}
}

// followStatus follows the advice of `status`, and returns an error unless that has none.
func (s *sweptSite) followStatus() (err error) {
	var status struct{ Attention []overview.Attention }
	for _, n := range s.nodes {
		if status, err = try[struct{ Attention []overview.Attention }](n, "status"); err == nil {
			break
		}
	}
	for _, a := range status.Attention {
		if a.Condition.Row().Rank == condition.Noted {
			continue
		}
		message := a.What + ": " + a.Message + ": " + a.Do
		named := slices.IndexFunc(s.nodes, func(n *site) bool { return contains(message, "node "+n.node()) })
		s.follow(message, s.nodes[max(named, 0)])
		err = errors.Join(err, errors.New(message))
	}
	return err
}

// checkCopies reads the image and its snapshot at every node, whose export first catches up with the owner.
func (s *sweptSite) checkCopies() error {
	status, err := try[clusterStatus](s.nodes[0], "cluster", "status", clusterDirectory)
	if err != nil || !slices.Contains(status.Flags, "masters_synced") {
		return unless(false, "%+v, %v", status, err)
	}
	snapshot := sweptGuest{round: s.guest.round, may: [sweptSlots][]int{{1}, {1}}}
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	for _, n := range s.nodes {
		for name, guest := range map[string]*sweptGuest{clusterImage: &s.guest, clusterImage + "@s": &snapshot} {
			conn := n.dial(name)
			err = errors.Join(err, guest.check(ctx, s.t, conn, n.node()))
			hangUp(conn)
		}
	}
	return err
}
