package host

import (
	"context"
	"sync"
	"time"

	"tidemark/events"
)

// reportedCondition is the condition that the host last published for its copy.
type reportedCondition struct {
	mu        sync.Mutex // held while publishing, so that the log and this field agree on the newest condition
	condition events.Condition
}

// Report publishes the condition of this node's copy under the fencing token, unless it is unchanged. cause is why the
// copy is unhealthy. After an error the next call always publishes, because the log may have either condition.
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
