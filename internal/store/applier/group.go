package applier

import "time"

// Group lets the appliers of lightly written copies take their checkpoints at the same moment. Such a checkpoint costs
// mostly commits of the file system and a sync of POSITIONS, which concurrent ones share. So an applier whose interval
// ends takes others along. No checkpoint is later for that. A Group has no buffer, and may be nil.
type Group chan struct{}

const (
	// groupMax bounds the checkpoints that begin together, so that a node with many directories has no bursts.
	groupMax = 16
	// groupBytesMax is the most that a copy may have uncommitted to be taken along. A busier one would delay the others.
	groupBytesMax = 1 << 20
	// A copy is taken along only after 1/groupAgePart of its interval, which bounds the additional checkpoints.
	groupAgePart = 2
)

// call starts the checkpoints of up to groupMax-1 other appliers that wait for the group. It never blocks.
func (g Group) call() {
	for range groupMax - 1 {
		select {
		case g <- struct{}{}:
		default:
			return
		}
	}
}

// joinedBy returns the channel on which an applier waits to take its checkpoint early, together with another applier of
// the group. The result is g if the applier's copy may do so. Otherwise it is nil, from which nothing is ever received.
// age is the age of the copy's oldest message that is in no checkpoint, and interval is the copy's checkpoint interval.
func (g Group) joinedBy(marks Marks, age, interval time.Duration) Group {
	tooEarly := age < interval/groupAgePart
	tooBusy := marks.Applied.Bytes > marks.Committed.Bytes+groupBytesMax
	if tooEarly || tooBusy {
		return nil
	}
	return g
}
