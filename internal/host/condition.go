package host

import (
	"context"
	"sync"
	"time"

	"tidemark/events"
)

// reported is what a directory's holder has said last of its copy.
type reported struct {
	mu        sync.Mutex // held while it is published, so that the newest in the log is the newest here
	condition events.Condition
}

// Report says under the tenure in which condition this node's copy is, unless that was said last. cause is why it
// is not sound. After an error the next call publishes whatever it is given: the log may hold either.
func (d *Directory) Report(ctx context.Context, condition events.Condition, cause error) error {
	d.reported.mu.Lock()
	defer d.reported.mu.Unlock()
	if d.reported.condition == condition {
		return nil
	}
	d.reported.condition = ""
	f := &events.CopyReported{
		Directory: d.ID, Client: d.Service.Clients.Self(), Node: d.Service.Node.Name, Condition: condition, At: events.InstantOf(time.Now()),
	}
	if cause != nil {
		f.Error = cause.Error()
	}
	if err := d.Tenure.Publish(ctx, f); err != nil {
		return err
	}
	d.reported.condition = condition
	return nil
}
