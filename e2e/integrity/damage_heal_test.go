//go:build long

package integrity_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// wayOut is advice that a message can give, and how an operator follows it. take gets the pattern's groups, and the node
// that the message names or comes from.
type wayOut struct {
	says *regexp.Regexp
	take func(s *sweptSite, n *harness.Site, groups []string)
}

var waysOut = []wayOut{
	{regexp.MustCompile(`(/\S+) [^:]*: remove it\b`), removeNamed},
	{regexp.MustCompile(`(?:remove|delete) (/[^\s,;]+)`), removeNamed},
	{regexp.MustCompile(`(?:copied to|is in|are in) (/[^\s:]+): .*(?:remove the|delete that) folder`), removeNamed},
	{regexp.MustCompile(`is the store of node .* or an empty --data`), func(s *sweptSite, n *harness.Site, _ []string) { harness.RemoveAll(s.T, n.Data()) }},
	{regexp.MustCompile(`tidemark .*access compare`), func(s *sweptSite, _ *harness.Site, _ []string) { s.Nodes[0].Run("access", "compare", "--accept") }},
	{regexp.MustCompile(`tidemark .*scrub `), func(s *sweptSite, _ *harness.Site, _ []string) {
		s.Nodes[0].Run("scrub", harness.ClusterDirectory, "--wait")
	}},
	{regexp.MustCompile(`files? that its metadata do not know.*delete them`), func(s *sweptSite, n *harness.Site, _ []string) {
		strays, _ := filepath.Glob(filepath.Join(n.Data(), "replicas", "*", "layers", "*.stray"))
		removeNamed(s, n, append([]string{""}, strays...))
	}},
}

// removeNamed removes files, if they are a node's.
func removeNamed(s *sweptSite, _ *harness.Site, groups []string) {
	for _, name := range groups[1:] {
		if !slices.ContainsFunc(s.Nodes, func(n *harness.Site) bool { return strings.HasPrefix(filepath.Clean(name), n.Data()) }) {
			s.T.Fatalf("the advice is to remove %s", name)
		}
		harness.RemoveAll(s.T, name)
	}
}

// follow takes the way out that a message names, and reports whether it names one.
func (s *sweptSite) follow(message string, n *harness.Site) bool {
	for _, way := range waysOut {
		if groups := way.says.FindStringSubmatch(message); groups != nil {
			s.T.Logf("WAY OUT: %s", message)
			way.take(s, n, groups)
			return true
		}
	}
	return false
}

// restartEnded follows the last words of each node that has ended by itself, and starts it again.
func (s *sweptSite) restartEnded(nodes []*harness.Site) {
	for _, n := range nodes {
		if !wait.Fired(n.Ended) {
			continue
		}
		log, _ := os.ReadFile(n.Log)
		lines := strings.Split(strings.TrimSpace(string(log)), "\n")
		if last := lines[len(lines)-1]; !s.follow(last, n) {
			s.T.Fatalf("NO WAY OUT: %s has ended with: %s", n.Node(), last)
		}
		n.Launch()
	}
}

// heal takes the ways out that the site names, until it is healthy and every copy has the guest's data.
func (s *sweptSite) heal() {
	s.T.Helper()
	harness.AwaitEvery(s.T, 500*time.Millisecond, 2*harness.WaitTimeout, "the site heals", func() error {
		s.restartEnded(s.Nodes)
		used := s.use()
		if err := errors.Join(used, s.followStatus()); err != nil {
			return err
		}
		scrubbed, err := harness.Try[api.ScrubResult](s.Nodes[0], "scrub", harness.ClusterDirectory, "--wait")
		if err != nil || len(scrubbed.Copies) != len(s.Nodes) || scrubbed.NotScrubbed() != nil {
			return harness.Unless(false, "the scrub: %+v, %v", scrubbed, err)
		}
		return errors.Join(s.checkCopies(), s.followStatus())
	})
}

// demandOneKey checks that no node has made itself another key, which the site's peers would refuse.
func (s *sweptSite) demandOneKey() {
	for _, n := range s.Nodes {
		if n.Stored("site.nk") != s.Nodes[0].Stored("site.nk") {
			s.T.Errorf("%s and %s have different keys", n.Node(), s.Nodes[0].Node())
		}
	}
}

// followStatus follows the advice of `status`, and returns an error unless that has none.
func (s *sweptSite) followStatus() (err error) {
	var status struct{ Attention []overview.Attention }
	for _, n := range s.Nodes {
		if status, err = harness.Try[struct{ Attention []overview.Attention }](n, "status"); err == nil {
			break
		}
	}
	for _, a := range status.Attention {
		if a.Condition.Row().Rank == condition.Noted {
			continue
		}
		message := a.What + ": " + a.Message.String() + ": " + a.Do.String()
		named := slices.IndexFunc(s.Nodes, func(n *harness.Site) bool { return harness.Contains(message, "node "+n.Node()) })
		s.follow(message, s.Nodes[max(named, 0)])
		err = errors.Join(err, errors.New(message))
	}
	return err
}

// checkCopies reads the image and its snapshot at every node, whose export first catches up with the owner.
func (s *sweptSite) checkCopies() error {
	status, err := harness.Try[harness.ClusterStatus](s.Nodes[0], "cluster", "status", harness.ClusterDirectory)
	if err != nil || !slices.Contains(status.Flags, "masters_synced") {
		return harness.Unless(false, "%+v, %v", status, err)
	}
	snapshot := sweptGuest{round: s.guest.round, may: [sweptSlots][]int{{1}, {1}}}
	ctx, cancel := context.WithTimeout(s.T.Context(), harness.WaitTimeout)
	defer cancel()
	for _, n := range s.Nodes {
		for name, guest := range map[string]*sweptGuest{harness.ClusterImage: &s.guest, harness.ClusterImage + "@s": &snapshot} {
			conn := n.Dial(name)
			err = errors.Join(err, guest.check(ctx, s.T, conn, n.Node()))
			harness.HangUp(conn)
		}
	}
	return err
}
