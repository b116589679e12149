package check

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/internal/proto/api"
)

// lossTolerance is by how much a stated loss may be short: a primary sends its head a moment after it has answered a flush.
// The delay of a link is no excuse, because the site measures it.
const lossTolerance = 100 * time.Millisecond

// outcome is what `failover -o json` says of one directory.
type outcome struct {
	Directory, Result string
	Lost              struct {
		Known, Synchronous bool
		AtRisk             float64 `json:"seconds_at_risk"`
		ByClocks           bool    `json:"by_clocks"`
		Site               string
	}
}

// expectMove follows a directory's primary, and checks what the command says about it.
func (c *Checker) expectMove(cmd *command) func() {
	var images []*image
	switch {
	case cmd.is("failover", "failback"):
		images = c.imagesIn(cmd.word(1))
	case cmd.is("mirror promote"):
		images = c.imagesIn(cmd.word(2))
	case cmd.is("mirror set"):
		return func() { c.directory(cmd.word(2)).reconfigured = c.world.Now() }
	default:
		return nil
	}
	forced := cmd.has("--force")
	if forced {
		c.dropUnmirroredSchedules(cmd.site)
		for _, im := range images {
			im.directory.contested = true
			im.directory.changes++ // a guest that rebooted now would hide the loss
		}
	}
	return func() {
		var report struct{ Directories []outcome }
		err := json.Unmarshal([]byte(cmd.Stdout.String()), &report) // a table is for the scenario to check
		if cmd.Code == 0 && cmd.flag("-o") == "json" && !cmd.is("mirror") && len(report.Directories) == 0 {
			c.fail(notDone, "%s reports no directory: %v", cmd, err)
		}
		for _, o := range report.Directories {
			c.demandMoved(cmd, o)
		}
		for _, im := range images {
			if cmd.Code == 0 {
				im.directory.home = cmd.site
			}
			if cmd.has("--discard") && strings.Contains(cmd.Stderr.String(), "only this site has") {
				im.excused = c.stamp
			}
			if !forced {
				continue
			}
			im.directory.changes--
			spared := slices.ContainsFunc(report.Directories, func(o outcome) bool {
				return o.Directory == im.directory.name && slices.Contains([]string{"already_primary", "skipped", "blocked"}, o.Result)
			})
			if !spared {
				im.directory.forced, im.directory.forcedBy, im.excused = c.world.Now(), cmd.site, c.stamp
			}
		}
	}
}

func (c *Checker) demandMoved(cmd *command, o outcome) {
	if cmd.Code == 0 && o.Result != "skipped" {
		if is, err := isPrimary(cmd.site, o.Directory); err == nil && !is && len(c.running) == 1 && !c.isWritableDuringFault(cmd.site, o.Directory) {
			c.fail(notDone, "after %s, %s is not primary there", cmd, o.Directory)
		}
	}
	if o.Result != "forced" || !o.Lost.Known && o.Lost.AtRisk == 0 {
		return
	}
	for _, im := range c.imagesIn(o.Directory) {
		content, err := readAt(cmd.site, im.name)
		if err != nil {
			continue
		}
		c.demandKnown(im, content, "the copy that "+cmd.site.Name+" has promoted")
		stated, first := seconds(o.Lost.AtRisk), im.FirstMissed(content, im.directory.forced)
		if o.Lost.Synchronous && !first.IsZero() && first.Before(cmd.began) && im.directory.reconfigured.Before(cmd.began.Add(-stated)) {
			c.fail(understated, "%s says that no flushed write is lost, but %s lacks one", cmd, im.name)
		}
		if lost := cmd.began.Sub(first); !first.IsZero() && lost > stated+lossTolerance && !c.cannotKnowLoss(cmd.site, im.directory, o) {
			c.fail(understated, "%s states a loss of %s, but %s lacks the writes of %s",
				cmd, stated.Round(time.Millisecond), im.name, lost.Round(time.Millisecond))
		}
	}
}

// cannotKnowLoss reports whether one of the two limits in the manual applies: the period rests on clocks that have been
// wrong, or a third site was promoted by force. A site that has learned of that promotion names the third site.
func (c *Checker) cannotKnowLoss(at *world.Site, d *directory, o outcome) bool {
	third := d.forced.After(d.agreed) && d.forcedBy != at && o.Lost.Site != "" && d.forcedBy.Name != o.Lost.Site
	return third || o.Lost.ByClocks && c.world.ClocksMoved()
}

// readConflictImages notes the writes that a site's conflict images have saved.
func (c *Checker) readConflictImages(s *world.Site) {
	if !slices.ContainsFunc(c.images, func(im *image) bool { return im.directory.contested }) {
		return
	}
	conflicts, _ := query[[]api.Image](s, "image", "list", "--conflicts") // a site that does not answer removes none
	for _, conflict := range conflicts {
		content, err := readAt(s, conflict.Name)
		if err != nil {
			c.world.Logf("checker", "%s at %s: %v", conflict.Name, s.Name, err)
			continue
		}
		for _, stamp := range content {
			c.saved[stamp] = true
		}
	}
}

// endContests demands that every write which a guest has missed was saved. The caller has seen all sites agree.
func (c *Checker) endContests() {
	for _, s := range c.world.Sites {
		c.readConflictImages(s)
	}
	for _, im := range c.images {
		for _, stamp := range im.missing {
			if stamp > im.excused && !c.saved[stamp] {
				c.fail(lostWrite, "write #%d to %s is gone: no conflict image had it, and no command stated its loss", stamp, im.name)
			}
		}
		im.missing = nil
		if d := im.directory; d.contested {
			d.contested, d.agreed = false, c.world.Now()
		}
	}
}
