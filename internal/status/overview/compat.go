package overview

import (
	"errors"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// Recorded returns the warning that an event or the record of sent messages stores. Those formats have only texts.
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

// hasEarlierUsers reports whether a connection's last error shows that the server has the users of release 0.4.0 or earlier.
// Each request for the receivers would then wait for its timeout, and its refusal would hide that of a compaction. NATS
// names the refused subject only in its text.
func hasEarlierUsers(last error) bool {
	return errors.Is(last, nats.ErrPermissionViolation) &&
		(strings.Contains(last.Error(), api.NotifyList.Name) || strings.Contains(last.Error(), "$JS.API.STREAM."))
}

// failedAtItsNode reports whether a node has a stalled directory, and cannot open it. Up to release 0.5.0, only the start
// of the error tells.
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
