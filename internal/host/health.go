package host

import (
	"context"
	"fmt"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// Health is the condition of a copy, with the cause if it is not healthy. The zero value means unknown.
type Health struct {
	Condition events.Condition
	Cause     error
}

// Faulty returns the health of a copy that is faulty because of cause.
func Faulty(cause error) Health { return Health{events.CopyFaulty, cause} }

// CheckReadable returns an error for the first image of which a part is unreadable, or nil.
func CheckReadable(r *store.Store) error {
	if places := r.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return nil
}

// diskProbe detects a disk that does not keep up with the messages of one opening, however few they are.
type diskProbe struct {
	mu       sync.Mutex
	detector applier.StallDetector
	err      error // of the last sample
}

// SampleDisk takes the next periodic sample of the applier's progress, for [Copy.Stalled], and returns it.
// checkpointPolls is the checkpoint interval, in samples.
func (c *Copy) SampleDisk(checkpointPolls int) applier.Progress {
	c.probe.mu.Lock()
	defer c.probe.mu.Unlock()
	sample := c.Applier.Progress()
	c.probe.detector.CheckpointPolls = checkpointPolls
	c.probe.err = c.probe.detector.Check(sample)
	return sample
}

// Stalled returns why the disk did not keep up at the last sample, or nil.
func (c *Copy) Stalled() error {
	c.probe.mu.Lock()
	defer c.probe.mu.Unlock()
	return c.probe.err
}

// reportedCondition is the condition that the host last published for its copy.
type reportedCondition struct {
	mu        sync.Mutex // held while publishing, so that the log and this field agree on the newest condition
	condition events.Condition
}

// Report publishes the health of this node's copy under the fencing token, unless the condition is unknown or
// unchanged. After an error the next call always publishes, because the log may have either condition.
func (d *Directory) Report(ctx context.Context, h Health) error {
	if h.Condition == "" {
		return nil
	}
	d.reported.mu.Lock()
	defer d.reported.mu.Unlock()
	if d.reported.condition == h.Condition {
		return nil
	}
	d.reported.condition = ""
	f := &events.CopyReported{
		Directory: d.ID, Client: d.Service.Clients.Self(), Node: d.Service.Node.Name, Condition: h.Condition, At: events.InstantOf(time.Now()),
	}
	if h.Cause != nil {
		f.Error = h.Cause.Error()
	}
	if err := d.Token.Publish(ctx, f); err != nil {
		return err
	}
	d.reported.condition = h.Condition
	return nil
}
