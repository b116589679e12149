package export

import (
	"context"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/nbd"
)

// overtaken is a device during each of whose answers something happens.
type overtaken struct {
	nbd.Device
	meanwhile func()
}

func (d overtaken) ReadAt(context.Context, []byte, uint64) error { d.meanwhile(); return nil }
func (d overtaken) Flush(_ context.Context, done func(error))    { d.meanwhile(); done(nil) }

func (d overtaken) Extents(context.Context, uint64, uint64) ([]nbd.Extent, error) {
	d.meanwhile()
	return nil, nil
}

func (d overtaken) Bitmaps(context.Context) []nbd.Bitmap {
	return []nbd.Bitmap{{Extents: func(ctx context.Context, off, length uint64, _ int) ([]nbd.Extent, error) {
		return d.Extents(ctx, off, length)
	}}}
}

func TestTheLeaseMustOutlastWhatIsAnswered(t *testing.T) {
	ctx := t.Context()
	for name, ask := range map[string]func(nbd.Device) error{
		"read":    func(d nbd.Device) error { return d.ReadAt(ctx, nil, 0) },
		"extents": func(d nbd.Device) error { _, err := d.Extents(ctx, 0, 1); return err },
		"bitmap":  func(d nbd.Device) error { _, err := d.Bitmaps(ctx)[0].Extents(ctx, 0, 1, 1); return err },
		"flush": func(d nbd.Device) error {
			done := make(chan error, 1)
			d.Flush(ctx, func(err error) { done <- err })
			return <-done
		},
	} {
		l := lease.New()
		if err := ask(UnderLease(l, overtaken{meanwhile: func() { l.Renewed(time.Now()) }})); err != nil {
			t.Errorf("%s under a good lease: %v", name, err)
		}
		if err := ask(UnderLease(l, overtaken{meanwhile: l.End})); fault.CodeOf(err) != fault.Fenced {
			t.Errorf("%s while the lease ends: %v", name, err)
		}
	}
}
