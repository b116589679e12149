package check

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/status/overview"
)

// write is the guest that has made a write, and the period in which that was in flight.
type write struct {
	by *guest
	model.Span
}

// auditSides checks the advice for a split brain of two primaries. It must not give up a side at which a guest has written
// since the forced promotion.
func (c *Checker) auditSides(st status) {
	for _, row := range st.Directories {
		split := row.Split
		if split != nil {
			c.auditUsers(st.site.Name, st.asked, row.Directory, split)
		}
		for _, namesakes := range overview.NamesakesOf([]overview.Mirror{row.Mirror}) {
			c.auditUsers(st.site.Name, st.asked, row.Directory, namesakes[0].Split)
		}
		if split == nil || split.Keep == "" || !split.Ours.Primary || !split.Theirs.Primary {
			continue
		}
		kept, givenUp := st.site, c.world.Site(split.Peer)
		if split.Keep == split.Peer {
			kept, givenUp = givenUp, kept
		}
		if !c.answers(kept, st.asked) || !c.answers(givenUp, st.asked) || c.clockWasWrong(c.directory(row.Directory).agreed) {
			continue
		}
		for _, im := range c.imagesIn(row.Directory) {
			content, _ := readAt(givenUp, im.name) // a copy that cannot be read shows no write
			for _, stamp := range content {
				w := c.contestedWrites[stamp]
				if w.From.After(im.directory.moved) && w.To.Before(st.asked.Add(-silenceTolerance)) {
					c.fail(wrongSide, "%s advises to keep %s, but %s has taken write #%d to %s since the promotion",
						st.site.Name, kept.Name, givenUp.Name, stamp, im.name)
				}
			}
		}
	}
}

// writersOf returns the sites at whose NBD servers guests have been writing to a contested directory for a while.
func (c *Checker) writersOf(directory string, until time.Time) (sites []*world.Site) {
	since := until.Add(-30 * time.Second)
	if !c.world.UnchangedSince(since) {
		return nil
	}
	writers := map[*guest]bool{}
	for _, w := range c.contestedWrites {
		if w.From.After(since) && w.by.vm == nil && w.by.running {
			writers[w.by] = true
		}
	}
	for g := range writers {
		for _, d := range g.disks {
			at, direct := lists.Find(c.world.Sites, func(s *world.Site) bool { return slices.Contains(s.Nodes, d.host) })
			if d.directory == c.directory(directory) && direct && !d.opened.After(since) {
				sites = append(sites, at)
			}
		}
	}
	return sites
}

// auditUsers checks that two sides show the one at whose NBD server a guest writes as in use, and that their advice spares it.
func (c *Checker) auditUsers(by string, asked time.Time, directory string, split *api.Split) {
	for _, at := range c.writersOf(directory, asked) {
		used, other := overview.SidesFor(split, at.Name)
		if used.Site == at.Name && overview.TakesWrites(used) && (!used.InUse() || split.Keep == other.Site) {
			c.fail(wrongSide, "a guest uses %s at %s, but %s names the users %q there, and advises to keep %q", directory, used.Site, by, used.Users, split.Keep)
		}
	}
}

// expectChoices checks a refused move. It must show both sides of each directory whose side its commands choose, and its
// first command must not give up a side at which a guest writes.
func (c *Checker) expectChoices(cmd *command) func() {
	if !cmd.is("failover", "failback") || cmd.flag("-o") != "json" {
		return nil
	}
	return func() {
		var report failover.Report
		if cmd.Code != exitRefused || json.Unmarshal([]byte(cmd.Stdout.String()), &report) != nil {
			return
		}
		var offered []*command
		for _, left := range report.Left {
			for _, text := range lists.Map(left.Commands, prose.Text.String) {
				if _, line := firstLine(text); line != nil {
					offered = append(offered, &command{words: withoutContext(line[len(line)-1].Words)})
				}
			}
		}
		for _, o := range report.Directories {
			if o.Result == failover.Refused {
				c.demandChoices(cmd, o, offered)
			}
		}
	}
}

func withoutContext(words []string) []string {
	if words[0] == "--context" {
		return words[2:]
	}
	return words
}

// keptSide returns the site whose side of a directory a command keeps, or "" if it chooses none.
func (cmd *command) keptSide(directory string) string {
	scope := cmd.word(1)
	if cmd.is("mirror resync") && cmd.has("--from") {
		scope = cmd.word(2)
	} else if !cmd.is("failback") {
		return ""
	}
	if only := cmd.flag("--only"); !inScope(directory, scope) || (only != "" && !slices.Contains(strings.Split(only, ","), directory)) {
		return ""
	}
	return cmd.flag("--keep")
}

func (c *Checker) demandChoices(cmd *command, o failover.Outcome, offered []*command) {
	if o.Sides != nil {
		c.auditUsers(cmd.String(), cmd.began, o.Directory, o.Sides)
	}
	for i, offer := range offered {
		keep := offer.keptSide(o.Directory)
		if keep == "" {
			continue
		}
		if o.Sides == nil && offer.is("mirror resync") && offer.word(2) == o.Directory {
			c.fail(wrongSide, "%s offers to keep %s at %s, and does not show the two sides", cmd, o.Directory, keep)
		}
		for _, at := range c.writersOf(o.Directory, cmd.began) {
			isSide := o.Sides == nil || at == cmd.site || at.Name == o.Sides.Peer
			if i == 0 && isSide && at.Name != keep {
				c.fail(wrongSide, "a guest uses %s at %s, but the first command of %s keeps %s", o.Directory, at.Name, cmd, keep)
			}
		}
	}
}

// expectGivenUp checks that a fail-back between two primaries states whose writes it gives up, and no less than they are.
func (c *Checker) expectGivenUp(cmd *command) func() {
	if !cmd.is("failback") || cmd.flag("-o") != "json" || len(c.world.Sites) != 2 {
		return nil
	}
	contested := slices.DeleteFunc(slices.Clone(c.images), func(im *image) bool {
		d := im.directory
		return !d.contested || d.changed.After(d.contests[len(d.contests)-1].From) || !c.isPrimaryEverywhere(d) // a rollback takes writes back too
	})
	before := map[*world.Site]map[*image]model.Content{}
	for _, s := range c.world.Sites {
		before[s] = c.readCopies(s, contested)
	}
	return func() {
		var report struct{ Directories []outcome }
		if cmd.Code != 0 || json.Unmarshal([]byte(cmd.Stdout.String()), &report) != nil {
			return
		}
		for _, o := range report.Directories {
			if o.Lost.Known && c.world.UnchangedSince(cmd.began) { // else a power cut may have taken the writes
				c.demandGivenUp(cmd, o, before)
			}
		}
	}
}

func (c *Checker) demandGivenUp(cmd *command, o outcome, before map[*world.Site]map[*image]model.Content) {
	after := c.readCopies(cmd.site, c.imagesIn(o.Directory))
	for _, s := range c.world.Sites {
		lost := 0
		for im, kept := range after {
			lost += before[s][im].BytesNewerThan(kept)
		}
		if lost > 0 && (o.Lost.Site != s.Name || o.Lost.Bytes < lost) {
			c.fail(understated, "%s states a loss of %d bytes of %q in %s, but gives up %d of %s",
				cmd, o.Lost.Bytes, o.Lost.Site, o.Directory, lost, s.Name)
		}
	}
}

func (c *Checker) isPrimaryEverywhere(d *directory) bool {
	for _, s := range c.world.Sites {
		if is, _ := isPrimary(s, d.name); !is {
			return false
		}
	}
	return true
}
