package journal

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
)

// handOver ends the right of an image's writer when all its writes are safe. The writer keeps the image open.
func (r *reception) handOver(ctx context.Context, req api.ImageRequest) (reply api.HandOver, err error) {
	image, err := imageOf(r.cfg.Replica, req.Image)
	if err != nil {
		return reply, err
	}
	reply.Image = r.cfg.Dir.Name.Join(req.Image)
	if image.Shared() {
		return reply, fault.New(fault.Usage, "image %s is shared, so no writer keeps another out", reply.Image)
	}
	release, err := r.before(ctx, operation{callsIn: imageNamed(r.cfg.Replica, req.Image)})
	if err != nil {
		return reply, err
	}
	defer release()
	r.rights.mu.Lock()
	direct := slices.Clone(r.rights.direct[image.ID()])
	r.rights.mu.Unlock()
	for _, d := range direct {
		reply.From, err = directWriter, errors.Join(err, d.yield(ctx))
	}
	if len(direct) > 0 { // a client that has the right by now is the next writer
		return reply, err
	}
	err = r.alone(ctx, func(life context.Context) error {
		for _, h := range r.rights.rivals(image, nobodyKnown) {
			if err := r.dismiss(life, h.Client); err != nil { // it comes back at once, and its verdict tells it
				return err
			}
			n := events.Notice{What: events.ImageHeld, Client: h.Client, Image: h.Image, Mode: events.Reserving}
			if h.Spoiled {
				n = events.Notice{What: events.ClientEvicted, Client: h.Client, Image: h.Image, Text: r.table.Get(h.Client).Reason}
			}
			if err := r.note(n); err != nil {
				return err
			}
			reply.From = h.Name
		}
		return nil
	})
	return reply, err
}

// unchangedSince refuses a writer that has handed an image over at a position, if another has written since.
func (s *rights) unchangedSince(ctx context.Context, image *store.Image, yielded events.Position) error {
	if err := s.writer.Drain(ctx); err != nil {
		return err
	}
	if image.ContentVersion() > yielded {
		return errHandedOver
	}
	return nil
}

// clearImage logs that an operator accepts the losses of an image. Gateways and soft masters learn of it when they
// open the image, so it also reaches those that are away now.
func (r *reception) clearImage(ctx context.Context, req api.ImageRequest) (api.Nothing, error) {
	return api.Nothing{}, r.alone(ctx, func(life context.Context) error {
		image, err := imageOf(r.cfg.Replica, req.Image)
		if err != nil {
			return err
		}
		// A gateway may keep the image open for a guest whose connection broke. Its next verdict ends that.
		for _, h := range r.table.Holders(func(h clienttable.Hold) bool { return h.Image == image.ID() }) {
			if err := r.dismiss(life, h.Client); err != nil {
				return err
			}
		}
		return r.note(events.Notice{What: events.ImageCleared, Image: image.ID()})
	})
}
