package check

import (
	"errors"
	"path"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// readPartner reads the other disk of an image's guest. suffix names a snapshot or a backup.
func readPartner(im *image, h *world.Host, address, suffix string) (model.Content, error) {
	if im.partner == nil || im.partner.directory != im.directory {
		return model.Content{}, errors.New("its directory has no other disk of its guest")
	}
	return read(h, address, im.partner.name+suffix)
}

// demandNotOlder checks that one disk of a guest has every write that was answered before those of the other began.
func (c *Checker) demandNotOlder(im *image, content model.Content, other *image, otherContent model.Content, what string) {
	c.demandKnown(im, content, what)
	c.demandKnown(other, otherContent, what)
	if !im.Lasted(content, other.FirstOffered(otherContent)) {
		c.fail(wrongOrder, "in %s, %s has %s, but %s has only %s", what, other.name, otherContent, im.name, content)
	}
}

// demandOneMoment checks that a snapshot or a backup of a directory has both disks of a guest as they were at one time.
// Each image is audited, so it checks only one direction.
func (c *Checker) demandOneMoment(im *image, content model.Content, hosts []*world.Host, address, suffix string) {
	if len(hosts) == 0 || im.directory.contestedSince(im.FirstOffered(content)) {
		return
	}
	if other, err := readPartner(im, hosts[0], address, suffix); err == nil {
		c.demandNotOlder(im, content, im.partner, other, im.directory.name+suffix)
	}
}

// demandClonedTogether checks that a new clone of a directory has both disks of a guest as they were at one time.
func (c *Checker) demandClonedTogether(s *world.Site, clone *image, content model.Content) {
	im := clone.origin
	if im == nil || im.partner == nil || im.partner.directory != im.directory || im.directory.contestedSince(im.FirstOffered(content)) {
		return
	}
	if other, err := readNearOwner(s, path.Join(clone.directory.name, path.Base(im.partner.name))); err == nil {
		c.demandNotOlder(im, content, im.partner, other, "the clone "+clone.directory.name)
	}
}

// auditTrim checks that a primary's journal has all that its connected followers have not committed.
func (c *Checker) auditTrim(s *world.Site, row overview.Row) {
	if row.Role != events.Master {
		return
	}
	// A follower may commit more while the journal answers, so its position comes from a later answer.
	before, err := query[api.JournalState](s, "journal", "status", row.Directory)
	if err != nil || before.Minimum.Entry() == 0 {
		return
	}
	after, _ := query[api.JournalState](s, "journal", "status", row.Directory) // without an answer, it has no followers
	for _, f := range after.Followers {
		committed := events.At(f.Commit.Tag, f.Commit.Entry)
		if f.State == events.ClientConnected && committed != 0 && committed+1 < before.Minimum {
			c.fail(earlyTrim, "the journal of %s at %s begins at %v, but %s has committed only %v", row.Directory, s.Name, before.Minimum, f.ID, committed)
		}
	}
}
