package journal

import (
	"context"
	"fmt"
	"strings"

	"tidemark/events"
	"tidemark/internal/advice"
	"tidemark/internal/api"
	"tidemark/internal/fault"
	"tidemark/internal/holder"
)

// beyondRepair reports whether a local journal stays closed however often it is tried: it is damaged, or its
// replica lies at another node.
func beyondRepair(err error) bool { return resettable(err) || fault.CodeOf(err) == fault.Corrupt }

// unserved says why local images are not served, and what helps.
func (s *localImages) unserved(why error) error {
	if !beyondRepair(why) {
		return fault.New(fault.NotReady, "local images are not served: %w", why)
	}
	return fault.New(fault.NotReady, "local images are not served, because their content is damaged or at another node: %w; `%s` makes them empty",
		why, advice.Command("journal", "reset", "--local", s.life.directory.name.String()))
}

// wrong returns what an operator has to know of the local images; nil: nothing.
func (s *localImages) wrong() error {
	j, err := s.current()
	switch {
	case err != nil:
		return s.unserved(err)
	case j == nil:
		return nil
	}
	const remedy = "no other copy has it: save what it shows, remove it and create it again"
	switch damage := holder.DamageOf(j.replica); {
	case len(damage.Aside) > 0:
		return fmt.Errorf("local image %s was set aside: %s; %s", s.nameOf(damage.Aside[0].Image), damage.Aside[0].Cause, remedy)
	case len(damage.Unreadable) > 0:
		return fmt.Errorf("local image %s cannot be read: %s; %s", s.nameOf(damage.Unreadable[0].Image), damage.Unreadable[0].Cause, remedy)
	}
	return j.log.Frozen()
}

// nameOf returns what people call the image that has a [contentName].
func (s *localImages) nameOf(content string) string {
	for _, image := range s.life.replica.Images() {
		if contentName(image.ID) == content {
			return image.Name
		}
	}
	return content
}

// reset gives up a local journal that cannot be opened, and returns the images that are empty then.
func (s *localImages) reset(ctx context.Context, _ api.Nothing) ([]string, error) {
	d, emptied := s.life.directory, []string{}
	err := s.life.operations.alone(ctx, func(ctx context.Context) error {
		switch why := s.align(ctx); {
		case why == nil:
			return fault.New(fault.Busy, "nothing is wrong with its local images: they are left as they are")
		case !beyondRepair(why):
			return s.unserved(why)
		}
		if err := s.drop(ctx); err != nil {
			return err
		}
		for _, image := range s.life.replica.Images() {
			if image.Local() {
				emptied = append(emptied, image.Name)
			}
		}
		d.log.Warn("the content of local images was given up", "images", emptied)
		d.note(events.JournalReset, events.Mark{}, "the content of local images was given up: "+strings.Join(emptied, ", "))
		return s.align(ctx)
	})
	if err != nil {
		return nil, d.refuse(err)
	}
	return emptied, nil
}

// dropStale deletes what local images held when this site was primary last, if another one has been since. A guest
// that went on there must not find its old swap again: it might resume from it. This comes before the claim, after
// which nothing tells that the content is old.
func (s *localImages) dropStale(ctx context.Context) error {
	if tag := s.life.replica.Tag(); tag == nil || tag.Site == s.life.directory.service.deps.Node.Site.UUID {
		return nil
	}
	return s.drop(ctx)
}
