package attach

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/ops"
)

// HandOver ends the right of an image's writer, once all its writes are safe. The writer keeps the image open.
func (r *Server) HandOver(ctx context.Context, req api.ImageRequest) (reply api.HandOver, err error) {
	image, err := ops.FindImage(r.cfg.Replica, req.Image)
	if err != nil {
		return reply, err
	}
	reply.Image = r.cfg.Dir.Name.Join(req.Image)
	if image.Shared() {
		return reply, fault.New(fault.Usage, "image %s is shared, so no writer keeps another out", reply.Image)
	}
	release, err := r.BeforeOperation(ctx, ops.Operation{Recalls: ops.ImageNamed(r.cfg.Replica, req.Image)})
	if err != nil {
		return reply, err
	}
	defer release()
	r.rights.mu.Lock()
	direct := slices.Clone(r.rights.direct[image.ID()])
	r.rights.mu.Unlock()
	for _, d := range direct {
		reply.From, err = directWriter, errors.Join(err, d.handOver(ctx))
	}
	if len(direct) > 0 { // any client that has the right by now is the next writer
		return reply, err
	}
	err = r.withLock(ctx, func(openCtx context.Context) error {
		for _, h := range r.rights.otherWriters(image, directClient) {
			if err := r.disconnect(openCtx, h.Client); err != nil { // it reconnects at once, and its recovery reports the hand-over
				return err
			}
			n := events.Notice{What: events.ImageHeld, Client: h.Client, Image: h.Image, Mode: events.Reserving}
			if h.Spoiled {
				n = events.Notice{What: events.ClientEvicted, Client: h.Client, Image: h.Image, Text: r.table.Get(h.Client).Reason}
			}
			if err := r.logNotices(n); err != nil {
				return err
			}
			reply.From = h.Name
		}
		return nil
	})
	return reply, err
}

// checkUnchangedSince refuses a writer that handed an image over at a position, if another client has written since.
func (s *rights) checkUnchangedSince(ctx context.Context, image *store.Image, yielded events.Position) error {
	if err := s.writer.Drain(ctx); err != nil {
		return err
	}
	if image.ContentVersion() > yielded {
		return errHandedOver
	}
	return nil
}

// ClearImage logs that an operator accepts the losses of an image. Gateways and soft masters receive that when they
// open the image, so it also reaches the ones that are away now.
func (r *Server) ClearImage(ctx context.Context, req api.ImageRequest) (api.Nothing, error) {
	return api.Nothing{}, r.withLock(ctx, func(openCtx context.Context) error {
		image, err := ops.FindImage(r.cfg.Replica, req.Image)
		if err != nil {
			return err
		}
		// A gateway may keep the image open for a guest whose connection broke. Its next recovery ends that.
		for _, h := range r.table.Holders(func(h clienttable.Hold) bool { return h.Image == image.ID() }) {
			if err := r.disconnect(openCtx, h.Client); err != nil {
				return err
			}
		}
		return r.logNotices(events.Notice{What: events.ImageCleared, Image: image.ID()})
	})
}
