package gateway

import (
	"context"
	"errors"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
	"tidemark/internal/store/loss"
)

// Exports returns the images of the client's sites, for an NBD server. It needs [Config.Gateway].
func (c *Client) Exports() nbd.Exports { return exports{c} }

type exports struct{ client *Client }

// List implements [nbd.Exports]. It fails only if no site answers.
func (e exports) List(ctx context.Context) (all []string, _ error) {
	var errs []error
	for _, s := range e.client.sites {
		names, err := s.images(ctx)
		if all = append(all, names...); err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) == len(e.client.sites) {
		return nil, errors.Join(errs...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// Open implements [nbd.Exports].
func (e exports) Open(ctx context.Context, export string) (nbd.Device, error) {
	name, err := events.ParseImage(export)
	if err != nil {
		return nil, fault.New(fault.NotFound, "export: %w", err)
	}
	d, err := e.client.Directory(ctx, name.DirectoryName)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	image, err := d.Open(ctx, name.Image, name.Snapshot, false)
	if err != nil {
		return nil, err
	}
	return image.guarded(), nil
}

// guarded wraps the session for a guest, so that it reports recorded losses.
func (i *Image) guarded() nbd.Device {
	l, h := i.link, i.hold
	l.mu.Lock()
	defer l.unlock()
	if h.Snapshot != 0 {
		return i
	}
	if r := l.reserved[h.Image]; r != nil && r.hold.dead != nil { // this may be the guest that has lost its right
		l.recordLoss(h.Image, r.at, r.hold.dead.Error())
		l.endReservation(h.Image)
		l.pump()
	}
	return l.losses.Guard(i, loss.Image{History: l.state.History, ID: h.Image}, i.cleared)
}
