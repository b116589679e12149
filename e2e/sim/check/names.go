package check

import (
	"path"
	"slices"
	"strings"

	"tidemark/e2e/sim/model"
)

// renamesKnownImage leaves out the images whose content the model does not know, such as conflict images.
func (c *Checker) renamesKnownImage(cmd *command) bool {
	return cmd.is("image rename") && len(c.imagesIn(cmd.word(2))) > 0
}

// renamed returns the two names of `image rename`.
func (c *Checker) renamed(cmd *command) (from, to *image) {
	from = c.image(cmd.word(2))
	return from, c.image(path.Join(from.directory.name, path.Base(cmd.word(3))))
}

// expectRename lets an image take its snapshots and its running guest along to its new name. That guest must go on reading
// its own disk, whichever image gets the old name.
func (c *Checker) expectRename(cmd *command) func() {
	if !c.renamesKnownImage(cmd) {
		return nil
	}
	from, to := c.renamed(cmd)
	return func() {
		if c.refused(cmd) {
			return
		}
		to.formerNames = slices.Concat(to.formerNames, []*image{from}, from.formerNames)
		g := from.guest
		if cmd.Code != 0 || !g.running {
			return
		}
		for _, d := range g.disks {
			if d.image == from {
				d.image = to
			}
		}
		images := slices.Clone(g.images)
		images[slices.Index(images, from)] = to
		from.guest = new(guest)
		c.attach(g, images)
	}
}

// takenFrom returns the name under which one of an image's snapshots was made.
func (im *image) takenFrom(content model.Content, made moment) *image {
	if im.origin != nil && im.origin.Had(content, model.Span{}) {
		return im.origin
	}
	for _, name := range append([]*image{im}, im.formerNames...) {
		if slices.Contains(name.during(made), content) {
			return name
		}
	}
	return im
}

// expectExport records what `image export` has written to a file, for a later import.
func (c *Checker) expectExport(cmd *command) func() {
	if !cmd.is("image export") {
		return nil
	}
	return func() {
		if cmd.Code != 0 {
			return
		}
		name, snapshot, isSnapshot := strings.Cut(cmd.word(2), "@")
		contents := c.image(name).during(moment{{From: cmd.began}})
		if isSnapshot {
			contents = c.contentsAt(c.image(name), snapshot)
		}
		c.exports[cmd.word(3)] = existing(contents)
	}
}

func existing(contents []model.Content) []model.Content {
	return slices.DeleteFunc(contents, func(c model.Content) bool { return c == model.Absent() })
}
