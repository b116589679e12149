package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

// moment is when a copy may have been made: in one of some periods.
type moment []model.Span

// during returns the contents that an image may have had at a moment.
func (im *image) during(m moment) (contents []model.Content) {
	for _, span := range m {
		contents = append(contents, im.During(im.directory.widened(span))...)
	}
	return contents
}

// widened extends a period in which the directory had two histories back to where they may have diverged.
func (d *directory) widened(s model.Span) model.Span {
	for _, contest := range slices.Backward(d.contests) {
		if s.Overlaps(contest) && contest.From.Before(s.From) {
			s.From, s.OnlyFlushed = contest.From, true
		}
	}
	return s
}

// contest records that the directory may have a second history, which lacks the changes since a time.
func (d *directory) contest(since time.Time, newest model.Stamp) {
	if !d.contested {
		d.lastCommon = newest
		d.contested, d.contests = true, append(d.contests, model.Span{From: since})
	}
	if last := &d.contests[len(d.contests)-1]; since.Before(last.From) {
		last.From = since
	}
}

// agree ends the directory's contest.
func (d *directory) agree(now time.Time) {
	if d.contested {
		d.contested, d.agreed, d.contests[len(d.contests)-1].To = false, now, now
		d.sideRemoved = false
	}
}

// contestedSince reports whether the directory may have had two histories since a time.
func (d *directory) contestedSince(t time.Time) bool { return d.contested || t.Before(d.agreed) }

// demandMoment checks that a copy is a state that the image had at a moment.
func (c *Checker) demandMoment(im *image, content model.Content, m moment, rule, what string) {
	c.demandKnown(im, content, what)
	if !slices.ContainsFunc(m, func(s model.Span) bool { return im.Had(content, im.directory.widened(s)) }) {
		c.fail(rule, "%s has %s, but must have %s", what, content, describe(im.during(m)))
	}
}

// momentOf returns when a snapshot or a mark was made, or what a time stands for. It returns all times for other names.
func (c *Checker) momentOf(im *image, name string) moment {
	if at, err := time.Parse(time.RFC3339, name); err == nil {
		return c.around(at)
	}
	return moment{cmp.Or(c.moments[im.name+"@"+name], c.moments[im.directory.name+"@"+name])}
}

// around returns what a time by a node's clock stands for. That includes the period in which a clock was wrong, if its
// stamps may be confused with this time.
func (c *Checker) around(at time.Time) moment {
	m := moment{{From: at.Add(-tolerance), To: at.Add(tolerance), OnlyFlushed: true}}
	for _, wrong := range c.world.WrongClocks() {
		from, to := wrong.From.Add(-tolerance), cmp.Or(wrong.To, c.world.Now()).Add(tolerance)
		if at.After(from.Add(min(wrong.Offset, 0))) && at.Before(to.Add(max(wrong.Offset, 0))) {
			m = append(m, model.Span{From: from, To: to, OnlyFlushed: true})
		}
	}
	return m
}

// upTo returns all times until the end of a moment.
func (m moment) upTo() moment {
	return lists.Map(m, func(s model.Span) model.Span { return model.Span{To: s.To} })
}

// momentOfClone returns what `clone --at` must take. For a time, a site with retention takes the last point up to then.
func (c *Checker) momentOfClone(cmd *command, im *image) moment {
	asked := c.momentOf(im, cmd.flag("--at"))
	at, err := time.Parse(time.RFC3339, cmd.flag("--at"))
	if err != nil || !im.directory.retainedAt[cmd.site] {
		return asked
	}
	if cmd.Process == nil || cmd.Code != 0 {
		return asked.upTo()
	}
	all, _ := query[[]api.Directory](cmd.site, "dir", "list") // without an answer, any earlier point may be right
	clone, found := lists.Find(all, func(d api.Directory) bool { return d.Name == cmd.word(2) && d.ClonedFrom != nil })
	if found && clone.ClonedFrom.Vault == 0 {
		return asked
	}
	points, _ := query[[]api.RetainedPoint](cmd.site, "mirror", "retained", im.directory.name)
	i := slices.IndexFunc(points, func(p api.RetainedPoint) bool { return found && p.Position == clone.ClonedFrom.Position })
	if i < 0 {
		return asked.upTo()
	}
	if retained := points[i].Time.Time(); retained.After(at) && !strings.Contains(cmd.Stderr.String(), "rests on the primary's clock") {
		c.fail(wrongMoment, "%s takes a point of the later time %v, and does not say so", cmd, retained)
	}
	if c.world.ClocksMoved() { // the stated time then mixes two clocks
		return c.around(points[i].PrimaryTime.Time())
	}
	return c.around(max(points[i].PrimaryTime, clone.ClonedFrom.Time).Time()) // it must lack nothing up to the stated time
}
