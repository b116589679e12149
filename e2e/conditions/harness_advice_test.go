//go:build long

package conditions_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tidemark/e2e/harness"
	"tidemark/internal/base/lists"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// firstAdvice is what a test expects a condition's first advice to be, and how an operator follows it. The functions below
// make its four kinds.
type firstAdvice struct {
	command string // a part of the first command; empty if the advice has none
	shows   bool   // that command changes nothing
	words   string // a part of the advice, which do carries out
	do      func()
	after   func() // what the words ask for after the command; it may be nil
}

func (a firstAdvice) then(after func()) firstAdvice {
	a.after = after
	return a
}

// pasting is advice whose first command ends the condition.
func pasting(command string) firstAdvice { return firstAdvice{command: command, do: func() {}} }

// pastingAfter is advice whose first command ends the condition, once the operator has done what its words say.
func pastingAfter(command, words string, do func()) firstAdvice {
	return firstAdvice{command: command, words: words, do: do}
}

// looking is advice whose first command only shows something. The operator then does what its words say.
func looking(command, words string, do func()) firstAdvice {
	return firstAdvice{command: command, shows: true, words: words, do: do}
}

// byHand is advice without a command.
func byHand(words string, do func()) firstAdvice { return firstAdvice{words: words, do: do} }

var (
	offeredCommand = regexp.MustCompile("tidemark [^`]*?(?:`|" + hints.Or + "|$)")
	onlyShows      = regexp.MustCompile(`^(status|df|history vms\S*|access compare|backup verify|\w+ (status|list|info|nodes|daemons|available|retained|dirmap).*)$`)
)

// remedy follows the first advice for a condition, and demands that the condition ends and that the observed site has
// every acknowledged write. Where one act ends two conditions, the do of one remedy calls the other.
func (o *observer) remedy(name condition.Name, subject string, want firstAdvice) {
	o.t.Helper()
	var command string
	o.await(fmt.Sprintf("the advice for %s has %q, and begins with the command %q", name, want.words, want.command), func() error {
		advice, err := o.adviceFor(name, subject)
		command = strings.TrimSuffix(strings.TrimSuffix(offeredCommand.FindString(advice), "`"), hints.Or)
		return errors.Join(err, harness.Unless(harness.Contains(advice, want.words) && harness.Contains(command, want.command) && (command == "") == (want.command == ""), "%s", advice))
	})
	switch {
	case want.shows:
		o.look(command, want.command)
		want.do()
	case command == "":
		want.do()
	case name.Row().From == condition.Scrapes: // an alert's text names neither site nor subject
		want.do()
		o.at.Must(append(strings.Fields(command)[1:], subject)...)
	default:
		want.do()
		harness.Obey(o.t, o.shell+command)
	}
	if want.after != nil {
		want.after()
	}
	switch {
	case name.Row().From == condition.Scrapes:
		o.expectNoAlert(name)
	case name == condition.QuorumLost: // its beginning could not be stored
		o.awaitViews(name, subject, false)
	case name == condition.ImageUnreadable: // for ten minutes the alert reports the failed read
		observe(o.t, o.at).expectEnded(name, subject)
	default:
		o.expectEnded(name, subject)
	}
	o.demandAcknowledged()
}

// adviceFor returns what status advises, or the alert of a condition that no site reports.
func (o *observer) adviceFor(name condition.Name, subject string) (string, error) {
	if row := name.Row(); row.From == condition.Scrapes {
		return row.Do, nil
	}
	status, err := harness.Try[struct{ Attention []overview.Attention }](o.at, "status")
	a, found := lists.Find(status.Attention, func(a overview.Attention) bool { return a.Condition == name && a.What == subject })
	return a.Do.String(), errors.Join(err, harness.Unless(found, "%+v", status.Attention))
}

// look runs a command that changes nothing. It may fail with what it finds, such as a dead site, but not with its words.
func (o *observer) look(command, which string) {
	o.t.Helper()
	if !onlyShows.MatchString(which) {
		o.t.Fatalf("%q is not known to change nothing", which)
	}
	if out, err := harness.InShell(command); err != nil && !slices.Contains([]int{1, 6}, harness.CodeOf(o.t, err)) {
		o.t.Fatalf("%s\n%v: %s", command, err, out)
	}
}

// createWritten creates an image with an acknowledged write, which remedies must not lose.
func createWritten(s *harness.Site, image string) {
	s.T.Helper()
	s.CreateImage(image, "1MiB")
	s.Put(image, 512<<10, harness.TextBlock("acknowledged"))
}

// demandAcknowledged finds each write of the test's log at the observed site: in its image, or in what was kept of it.
func (o *observer) demandAcknowledged() {
	o.t.Helper()
	l := harness.AcknowledgedLogOf(o.t)
	if l == nil || len(l.Writes) == 0 {
		o.t.Fatal("the test has written nothing that advice could lose: call monitorQuickly, and then put or createWritten")
	}
	for _, w := range l.Writes {
		o.await(fmt.Sprintf("%s has what %s acknowledged of %s at %d", o.at.Name, w.Site, w.Image, w.Offset), func() error {
			missing := hasWrite(o.at, w.Image, w)
			if missing == nil {
				return nil
			}
			images, _ := harness.Try[[]api.Image](o.at, "image", "list", path.Dir(w.Image))
			kept := slices.ContainsFunc(images, func(i api.Image) bool {
				return strings.HasPrefix(i.Name, w.Image+".") && hasWrite(o.at, i.Name, w) == nil
			})
			return harness.Unless(kept, "%v", missing)
		})
	}
}

func hasWrite(s *harness.Site, image string, w harness.AcknowledgedWrite) error {
	ctx, cancel := context.WithTimeout(s.T.Context(), harness.WaitTimeout)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", s.Socket, image)
	if err != nil {
		return err
	}
	defer harness.Goodbye(ctx, conn)
	got := make([]byte, len(w.Data))
	err = conn.ReadAt(ctx, got, w.Offset)
	return errors.Join(err, harness.Unless(bytes.Equal(got, w.Data), "%s has other data", image))
}

// copyImage reads an export of a node over NBD, and makes an image of it at a primary.
func copyImage(s *harness.Site, export string, primary *harness.Site, image string) {
	s.T.Helper()
	file := filepath.Join(s.T.TempDir(), "copy.raw")
	if err := os.WriteFile(file, harness.ContentOf(s, export), 0o600); err != nil {
		s.T.Fatal(err)
	}
	primary.Must("image", "import", file, image)
}
