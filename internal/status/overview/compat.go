package overview

import (
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// Recorded rebuilds a warning from the form in which an event, or the record of sent messages, stores it. That form has
// only texts: what is the subject, and do is the remedy.
func Recorded(c condition.Name, what, message, do string) Warning {
	// The subject is the one whose text equals what, or else just that name.
	about := Named(what)
	_, name, _ := strings.Cut(what, " ")
	for _, s := range []Subject{{Kind: OfThisSite}, {Kind: OfNATS}, {Kind: OfSite}, {OfSite, name}, {OfPool, name}} {
		if s.String() == what {
			about = s
		}
	}
	w := Warn(c, about, message, nil)
	w.Do = do
	if do != "" {
		w.Remedies = hints.Advice{hints.ReadRemedy(do)}
	}
	return w
}

// hasEarlierUsers reports whether a connection's last error shows that the NATS server still has the user permissions
// of release 0.4.0 or earlier. Such a server refuses the request for the receivers of notifications, so the caller
// should not send it. Each attempt would wait for its timeout, and would overwrite the connection's last error, which
// may show that a stream's compaction was refused. The function searches the error's text, because NATS names the
// refused subject only there.
func hasEarlierUsers(last error) bool {
	return errors.Is(last, nats.ErrPermissionViolation) &&
		(strings.Contains(last.Error(), api.NotifyList.Name) || strings.Contains(last.Error(), "$JS.API.STREAM."))
}

// failedAtItsNode reports whether a stalled directory has a node that fails to open it, as opposed to having no node.
// Releases up to 0.5.0 send no diagnosis, so only the start of their error text shows this.
func (m Mirror) failedAtItsNode() bool {
	return m.diagnosis != nil || strings.HasPrefix(m.Error, "directory "+m.Directory)
}

// SplitChoices returns the ways to resolve a split brain. Hosts up to release 0.5.0 send only their text.
func SplitChoices(s *api.Split) (all []api.SplitChoice) {
	if s.Choices != nil {
		return append(all, s.Choices...)
	}
	for _, line := range s.Resolve {
		c := api.SplitChoice{Keep: s.Theirs.Site, Remedy: hints.ReadRemedy(line)}
		if strings.Contains(c.Steps.String(), hints.Words("--keep", s.Ours.Site)+" ") {
			c.Keep = s.Ours.Site
		}
		all = append(all, c)
	}
	return all
}
