package frontlog

import "time"

// route is the order in which a message is appended, framed and answered.
type route int

const (
	bypass       route = iota // append, answer
	journalFirst              // append, frame, answer
	frameFirst                // frame, answer, append
)

const (
	// frameMax bounds the messages that are framed, in bytes: a larger one is written twice for a sync that takes
	// about as long either way.
	frameMax = 64 << 10
	// flushReach is how many messages after a flush are framed, in expectation of the next flush.
	flushReach = 64
	// shallowMax is the most entries in a message from clients that wait for each answer. With more, many entries share
	// JetStream's latency, and early answers would only make messages smaller. The deepReach messages after such a message
	// are treated alike.
	shallowMax = 4
	deepReach  = 64
	// A ring is created once demandMin messages would have been framed within demandWindow: a directory that is rarely
	// written does without the 16 MiB.
	demandMin    = 16
	demandWindow = 10 * time.Second
)

// demand predicts the next messages from the recent messages and flushes.
type demand struct {
	flushed int  // for how many more messages a flush is expected
	each    bool // no more than one message lay between the last two flushes
	deep    int  // for how many more messages a deep queue is assumed
	framed  int  // messages that qualified for a frame since the last reset
}

func (d *demand) flush() { d.flushed, d.each = flushReach, d.flushed >= flushReach-1 }

// flushesEach reports whether the last message was the first after a flush, as was the one before.
func (d *demand) flushesEach() bool { return d.each && d.flushed == flushReach-1 }

func (d *demand) needsRing() bool { return d.framed >= demandMin }

// next returns the route that a message would take if there were a ring.
func (d *demand) next(mode Mode, bytes, entries int) route {
	flushed, deep := d.flushed > 0, d.deep > 0 || entries > shallowMax
	d.flushed, d.deep = max(d.flushed-1, 0), max(d.deep-1, 0)
	if entries > shallowMax {
		d.deep = deepReach
	}
	switch {
	case bytes > frameMax:
		return bypass
	case mode == Answers && !deep:
		d.framed++
		return frameFirst
	case flushed:
		d.framed++
		return journalFirst
	}
	return bypass
}

// cover tracks which sequences a sync of the ring makes durable.
type cover struct {
	safe        uint64 // the journal is synced up to here
	first, last uint64 // the newest run of consecutive frames; the message before it bypassed the ring
	// All messages up to covered are durable once the ring is synced. Those up to flushed already are.
	covered, flushed uint64
}

func (c cover) durable() uint64 { return max(c.safe, c.flushed) }

// add records a frame that was written when the journal was synced up to safe. Messages that have become safe since do
// not count: the frame does not record them, and a recovery that misses them would treat the frame as not flushed.
func (c *cover) add(sequence, safe uint64) {
	if sequence != c.last+1 {
		c.first = sequence
	}
	if c.last = sequence; c.first <= safe+1 {
		c.covered = sequence
	}
}
