package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/lists"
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

// compose returns the message for a record that has all findings. It tells all that still holds, so a person needs to read
// only the last message.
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

	// Add the entries that have no finding now.
	for _, e := range r.Entries {
		switch {
		case !e.isOpen() && e.Unsent:
			ended.add(e.headline(), describeEnd(e, v.findings))
		case e.isOpen() && v.absent[e.key] > 0:
			lasting.add(e.headline(), lines("ABSENT for "+age(v.absent[e.key])+", too short to count as ended: "+e.headline()+"."))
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

// describe returns a paragraph for each cause of a finding: what has happened, how the guests are, why, and what to do.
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
		if c.Condition == condition.ReplicaDisconnected && f.Subject != "" { // a primary does not know that setting
			all = append(all, "Replicas with --auto-resync need no command: they resync once they reach this site.")
		}
		if returns > 0 {
			all = append(all, "This kind of problem keeps returning, so it counts as ended only after "+age(endDelay(returns))+" without it.")
		}
		paragraphs = append(paragraphs, lines(append(all, last)...))
	}
	return paragraphs
}

// adviceLines returns the lines that say what to do about a cause. Each command has a line of its own, which begins with two
// spaces.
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
		all = append(all, "That is for the first of them. See the remedies for the others:", "  "+o.atSite(overview.ShowAll))
	}
	return all
}

// commandLines returns the lines for the steps of a remedy. Each site gets a line of its own, because a command refuses to run
// at another.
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

// placeOf says where a step runs.
func (o origin) placeOf(s hints.Step) string {
	if s.Host != "" {
		return "at host " + s.Host
	}
	peer, _ := lists.Find(o.sites, func(p overview.PoolPeer) bool { return s.At.URL != "" && p.URL == s.At.URL })
	return "at site " + cmp.Or(s.At.Site, peer.Site, o.site)
}

// command returns the steps of a remedy for a shell.
func (o origin) command(r hints.Remedy) string {
	if r.Host() == "" {
		return o.atSite(r.Command())
	}
	r.Steps = slices.Clone(r.Steps)
	for i := range r.Steps { // a whole command, which is right at that host
		r.Steps[i].Program = cmp.Or(r.Steps[i].Program, "tidemark")
	}
	return r.Command()
}

// evidence returns the words of `status`. It leaves a long text out, because a cut could go through a command in it.
func (o origin) evidence(c overview.Cause) string {
	const textBytesMax = 600
	text := c.What + ": " + o.atSite(c.Message)
	if len(text) > textBytesMax {
		return "too long for a message, see status"
	}
	return text
}

// describeEnd returns the paragraph for an entry that has ended.
func describeEnd(e entry, findings []finding) string {
	if slices.ContainsFunc(findings, func(f finding) bool { return f.critical() && mayReplace(f, e) }) {
		return lines("No longer reported: " + e.headline() + ". The problem above may have replaced it.")
	}
	lasted := e.Ended.Sub(e.Began)
	all := []string{fmt.Sprintf("ENDED at %s, after %s: %s.", stamp(e.Ended), age(lasted), e.headline())}
	if e.Condition == condition.NodeSilent && lasted > overview.SilenceRetention-reminderInterval {
		all = append(all, "The node may still be silent: after a week, the site takes it as gone for good.")
	}
	return lines(all...)
}

// mayReplace reports whether a finding is about the same thing as an entry, and so may hide its cause.
func mayReplace(f finding, e entry) bool {
	sameSubject := e.Subject != "" && f.Subject == e.Subject
	filled := e.Condition == condition.DiskFilling && f.Condition == condition.DiskFull
	sameDirectory := slices.ContainsFunc(f.causes, func(c overview.Cause) bool {
		return slices.ContainsFunc(c.Directories, func(name string) bool { return slices.Contains(e.Directories, name) })
	})
	ofReplicas := e.Condition == condition.ReplicaLagging || e.Condition == condition.ReplicaStalled || e.Condition == condition.CopySyncing
	return sameSubject || filled || (ofReplicas && sameDirectory)
}

// atSite makes each command in a text name its site, and refuse to run at another that the reader may have selected.
func (o origin) atSite(text string) string {
	return hints.Redirect(text, func(_ string, at hints.Place) string {
		if peer, found := lists.Find(o.sites, func(p overview.PoolPeer) bool { return at.URL != "" && p.URL == at.URL }); found {
			return hints.Place{Site: peer.Site}.Flags() // its address is of no use without a key
		}
		if at != (hints.Place{}) && at != (hints.Place{URL: o.url}) {
			return ""
		}
		return hints.Place{Site: o.site}.Flags()
	})
}

// body joins the paragraphs that fit, and the first lines of the others. It cuts no line, because half a command can do harm.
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

func age(d time.Duration) string { return overview.AgeText(max(d, 0).Seconds()) }
