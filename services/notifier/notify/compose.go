package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

// origin is where messages come from.
type origin struct {
	site, node string
	url        string // at which other sites reach it
	hasGuests  bool
	sites      []overview.PoolPeer
}

// section is a part of a message, with a headline for each of its causes.
type section struct{ headlines, paragraphs []string }

func (s *section) add(headline string, paragraphs ...string) {
	s.headlines = append(s.headlines, headline)
	s.paragraphs = append(s.paragraphs, paragraphs...)
}

func nameOf(k key, what string) string {
	return fmt.Sprintf("%s (%.100s)", strings.ReplaceAll(string(k.Condition), "_", " "), what)
}

// compose returns the message to send to a person about the site's problems. v has the findings, which are the problems
// that hold now. r is the record of what the receiver has been told, and must have an entry for each finding. The
// message describes new, lasting and ended problems, in that order. It repeats everything that still holds, so a person
// needs to read only the last message.
func (o origin) compose(r record, v *view) receiver.Message {
	var begun, ended, lasting section
	state := "OK" // or the severity of the first finding, which is the worst
	urgent := false
	for _, f := range v.findings {
		if state == "OK" {
			state = strings.ToUpper(string(f.causes[0].Severity))
		}
		if e := r.Entries[r.index(f.key)]; e.Unsent {
			urgent = urgent || f.critical()
			begun.add(headline(f.causes[0], v.survey), o.describe(f, v.survey, "since "+stamp(e.Began), e.Returns)...)
		} else {
			lasting.add(headline(f.causes[0], v.survey), o.describe(f, v.survey, "still, since "+stamp(e.Began), 0)...)
		}
	}

	// Add the recorded problems that are not found now: those that have ended, and those whose end is not certain yet.
	for _, e := range r.Entries {
		switch {
		case !e.isOpen() && e.Unsent:
			ended.add(e.headline(), describeEnd(e, v.findings))
		case e.isOpen() && v.absent[e.key] > 0:
			lasting.add(e.headline(), lines("ABSENT for "+quantity.Age(v.absent[e.key].Seconds())+", too short to count as ended: "+e.headline()+"."))
		case e.isOpen() && !slices.ContainsFunc(v.findings, func(f finding) bool { return f.key == e.key }):
			state = strings.Replace(state, "OK", "WARNING", 1)
			lasting.add(e.headline(), lines("NOT KNOWN TO HAVE ENDED: "+e.headline()+".",
				"It began at "+stamp(e.Began)+", and the site has not been able to check it again."))
		}
	}

	paragraphs := slices.Concat(begun.paragraphs, lasting.paragraphs, ended.paragraphs)
	topic := ""
	switch {
	case r.Failures > 0:
		current := firstOf(slices.Concat(begun.headlines, lasting.headlines))
		topic = "summary: " + cmp.Or(current, "messages arrive again")
		paragraphs = append(paragraphs, "Messages could not be delivered since "+stamp(r.FailingSince)+". This one replaces them.")
	case len(begun.headlines) > 0:
		topic = firstOf(begun.headlines)
	case len(ended.headlines) > 0:
		topic = "ended: " + firstOf(ended.headlines)
	default:
		topic = "reminder: " + firstOf(lasting.headlines)
	}
	if state == "OK" {
		paragraphs = append(paragraphs, "Nothing needs attention.")
	}
	return receiver.Message{Title: fmt.Sprintf("Tidemark %s %s: %s", o.site, state, topic), Body: o.body(paragraphs), Urgent: urgent}
}

// firstOf returns the first headline, and counts the others.
func firstOf(headlines []string) string {
	if len(headlines) <= 1 {
		return strings.Join(headlines, "")
	}
	return headlines[0] + ", and " + quantity.Count(len(headlines)-1, "more problem", "more problems")
}

// describe returns the paragraphs of a message about one problem, one for each of its causes: what has happened, how
// the guests are affected, why, and what to do. when is a phrase that says since when the problem holds. returns is how
// often the problem has come back after it had ended.
func (o origin) describe(f finding, s overview.Survey, when string, returns int) (paragraphs []string) {
	for _, c := range f.causes {
		all := []string{strings.ToUpper(string(c.Severity)) + " " + when + ": " + headline(c, s) + ".", explanation(c)}
		all = append(all, impactLines(s.Impact(c.Directories), o.site)...)
		all = append(all, sideLines(c, s)...)
		last := "Condition: " + string(c.Condition)
		if also := c.Also(); also != "" {
			last += ", and as a result " + also
		}
		if isTechnical(c.Condition) {
			last += ". Details: " + o.evidence(c)
		} else {
			all = append(all, "Cause: "+o.evidence(c))
		}

		all = append(all, o.adviceLines(c)...)
		if o.hasGuests && len(c.Remedy.Steps.MovedScopes()) > 0 {
			all = append(all, "That moves only the disks. To move the guests too, add --plan FILE.")
		}
		// A primary does not know whether its replicas have --auto-resync, so the message only mentions the possibility.
		if c.Condition == condition.ReplicaDisconnected && f.Subject != "" {
			all = append(all, "Replicas with --auto-resync need no command: they resync once they reach this site.")
		}
		if returns > 0 {
			all = append(all, "This kind of problem keeps returning, so it counts as ended only after "+quantity.Age(endDelay(returns).Seconds())+" without it.")
		}
		paragraphs = append(paragraphs, lines(append(all, last)...))
	}
	return paragraphs
}

// adviceLines returns the lines of a message that say what to do about a problem. Each command has a line of its own,
// which begins with two spaces. Normally the advice is the one remedy that sums up all warnings of the cause. If the
// first warning's remedies must run at a particular host, or are alternatives without commands, they are listed
// separately instead.
func (o origin) adviceLines(c overview.Cause) (all []string) {
	advice := hints.Advice{c.Remedy}
	own := c.Warnings[0].Remedies
	atHost := slices.ContainsFunc(own, func(r hints.Remedy) bool { return r.Host() != "" })
	choices := len(own) > 1 && len(own.Steps()) == 0
	useOwn := atHost || choices // the cause's remedy would have them all in one sentence
	if useOwn {
		advice = own
	}
	for i, r := range advice {
		lead := "What to do: "
		if i > 0 {
			lead = "Or: "
		}
		purpose := o.atSite(cmp.Or(r.Purpose, "run this"))
		if len(r.Steps) == 0 {
			all = append(all, lead+purpose+".")
		} else {
			all = append(all, o.commandLines(lead+purpose, r)...)
		}
	}
	if useOwn && len(c.Warnings) > 1 {
		all = append(all, "That is for the first of them. See the remedies for the others:", "  "+o.atSite(overview.ShowAll()))
	}
	return all
}

// commandLines returns the lines of a message for the steps of a remedy: the introduction lead with the place to run
// them, and then the command. Whenever the next step must run at another site or host, a new introduction and command
// follow, because a command refuses to run at the wrong site.
func (o origin) commandLines(lead string, r hints.Remedy) []string {
	place := o.placeOf(r.Steps[0])
	lead += " (" + place + "):"
	next := slices.IndexFunc(r.Steps, func(s hints.Step) bool { return o.placeOf(s) != place })
	if next < 0 {
		return []string{lead, "  " + o.command(r)}
	}
	here := hints.Remedy{Steps: r.Steps[:next]}
	r.Steps = r.Steps[next:]
	return append([]string{lead, "  " + o.command(here)}, o.commandLines("If that has worked", r)...)
}

// placeOf returns the words that say where a step of a remedy must run, such as "at site east" or "at host kvm1".
func (o origin) placeOf(s hints.Step) string {
	if s.Host != "" {
		return "at host " + s.Host
	}
	peer, _ := lists.Find(o.sites, func(p overview.PoolPeer) bool { return s.At.URL != "" && p.URL == s.At.URL })
	return "at site " + cmp.Or(s.At.Site, peer.Site, o.site)
}

// command returns the steps of a remedy as a command line for a shell. Unless the remedy is for a particular host, each
// command gets a flag that names its site.
func (o origin) command(r hints.Remedy) string {
	if r.Host() == "" {
		return o.atSite(r.Command())
	}
	r.Steps = slices.Clone(r.Steps)
	// Without a program, a step for a host is printed as its arguments only. Name the program, to get a whole command.
	for i := range r.Steps {
		r.Steps[i].Program = cmp.Or(r.Steps[i].Program, "tidemark")
	}
	return r.Command().String()
}

// evidence returns the text with which `status` reports a cause, for a message. A long text is replaced by a reference
// to `status`. It is not shortened, because the cut could go through a command in it.
func (o origin) evidence(c overview.Cause) string {
	const textBytesMax = 600
	text := c.What + ": " + o.atSite(c.Message)
	if len(text) > textBytesMax {
		return "too long for a message, see status"
	}
	return text
}

// describeEnd returns the paragraph of a message which says that the problem e has ended. findings are the problems
// that hold now. If a critical finding may merely be hiding e, the paragraph says only that e is no longer reported.
func describeEnd(e entry, findings []finding) string {
	if slices.ContainsFunc(findings, func(f finding) bool { return f.critical() && mayReplace(f, e) }) {
		return lines("No longer reported: " + e.headline() + ". The problem above may have replaced it.")
	}
	lasted := e.Ended.Sub(e.Began)
	all := []string{fmt.Sprintf("ENDED at %s, after %s: %s.", stamp(e.Ended), quantity.Age(lasted.Seconds()), e.headline())}
	if e.Condition == condition.NodeSilent && lasted > overview.SilenceRetention-reminderInterval {
		all = append(all, "The node may still be silent: after a week, the site takes it as gone for good.")
	}
	return lines(all...)
}

// mayReplace reports whether the present problem f is about the same thing as the earlier problem e. If so, e may have
// disappeared only because f hides it, as a full disk hides a disk that is filling up.
func mayReplace(f finding, e entry) bool {
	sameSubject := e.Subject != "" && f.Subject == e.Subject
	filled := e.Condition == condition.DiskFilling && f.Condition == condition.DiskFull
	sameDirectory := slices.ContainsFunc(f.causes, func(c overview.Cause) bool {
		return slices.ContainsFunc(c.Directories, func(name string) bool { return slices.Contains(e.Directories, name) })
	})
	ofReplicas := e.Condition == condition.ReplicaLagging || e.Condition == condition.ReplicaStalled || e.Condition == condition.CopySyncing
	return sameSubject || filled || (ofReplicas && sameDirectory)
}

// atSite adds to each tidemark command in a text the flag that names the site at which it must run. The command then
// refuses to run at any other site, which the reader's shell may have selected.
func (o origin) atSite(text prose.Text) string {
	return hints.Redirect(text, func(step hints.Step) string {
		at := step.At
		if peer, found := lists.Find(o.sites, func(p overview.PoolPeer) bool { return at.URL != "" && p.URL == at.URL }); found {
			// Name the peer in place of its address, which is of no use to a reader without a key for that site.
			return hints.Place{Site: peer.Site}.Flags()
		}
		// A command that names a site already stays unchanged, unless it does so by this site's own address.
		if at != (hints.Place{}) && at != (hints.Place{URL: o.url}) {
			return ""
		}
		return hints.Place{Site: o.site}.Flags()
	})
}

// body joins paragraphs and a footer into a message body of at most [receiver.BodyBytesMax]. A paragraph that does not
// fit is reduced to its first line, or left out if that does not fit either. No line is ever cut, because half a
// command can do harm.
func (o origin) body(paragraphs []string) string {
	const noteBytes = 60
	footer := lines("From node "+o.node+". For the present state, run at site "+o.site+":", "  "+o.atSite(hints.Command("status")))
	room := receiver.BodyBytesMax - noteBytes - len(footer)
	firstLine := func(p string) string {
		first, _, _ := strings.Cut(p, "\n")
		return first
	}

	// A paragraph is kept whole only if that leaves room for the first lines of the later ones, up to a third of the body.
	laterBytes := len(strings.Join(lists.Map(paragraphs, firstLine), "\n\n"))
	var body strings.Builder
	omitted := 0
	for _, p := range paragraphs {
		laterBytes -= len(firstLine(p))
		reserved := min(laterBytes, room/3)
		if body.Len()+len(p)+reserved > room {
			p = firstLine(p)
			omitted++
		}
		if body.Len()+len(p) <= room {
			body.WriteString(p + "\n\n")
		}
	}
	if omitted > 0 {
		body.WriteString(quantity.Count(omitted, "more problem does", "more problems do") + " not fit here in full.\n\n")
	}
	return body.String() + footer
}

func (o origin) testMessage() receiver.Message {
	return receiver.Message{
		Title: "Tidemark " + o.site + ": test",
		Body:  o.body([]string{"This is a test. Messages about this site's problems will arrive in the same way."}),
	}
}

// lines joins lines. It first replaces the line breaks inside each, so that no name can begin a line of its own.
func lines(all ...string) string {
	for i, line := range all {
		all[i] = strings.TrimRight(receiver.OneLine(line), " ")
	}
	return strings.Join(all, "\n")
}

func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
