package frontlog

import "time"

// way is how a message is stored.
type way int

const (
	past         way = iota // append, answer
	journalFirst            // append, frame, answer
	frameFirst              // frame, answer, append
)

const (
	// frameMax bounds the messages that are framed, in bytes: a larger one is written twice for a sync that takes
	// about as long either way.
	frameMax = 64 << 10
	// flushReach is how many messages behind a flush are framed for the next one.
	flushReach = 64
	// shallow is the most entries in a message of clients that wait for each answer. With more, JetStream's time is
	// shared by many, and early answers would only make messages smaller. deepReach messages after such a one go the
	// same way.
	shallow   = 4
	deepReach = 64
	// worthRing is how many messages have to want a frame within worthTime before a ring is made: a directory that is
	// written now and then does without the 16 MiB.
	worthRing = 16
	worthTime = 10 * time.Second
)

// demand is what the last messages and flushes say about the next ones.
type demand struct {
	flushed int  // messages that a flush is still expected behind
	each    bool // no more than one message lay between the last two flushes
	deep    int  // messages that are still taken for those of a deep queue
	framed  int  // messages that have wanted a frame since this was reset
}

func (d *demand) flush() { d.flushed, d.each = flushReach, d.flushed >= flushReach-1 }

// flushesEach reports whether the last message was the first behind a flush, as was the one before.
func (d *demand) flushesEach() bool { return d.each && d.flushed == flushReach-1 }

func (d *demand) wantsRing() bool { return d.framed >= worthRing }

// next returns the way that a message would take if there were a ring.
func (d *demand) next(mode Mode, bytes, entries int) way {
	flushed, deep := d.flushed > 0, d.deep > 0 || entries > shallow
	d.flushed, d.deep = max(d.flushed-1, 0), max(d.deep-1, 0)
	if entries > shallow {
		d.deep = deepReach
	}
	switch {
	case bytes > frameMax:
		return past
	case mode == Answers && !deep:
		d.framed++
		return frameFirst
	case flushed:
		d.framed++
		return journalFirst
	}
	return past
}

// cover says, by sequences, what a sync of the ring is good for.
type cover struct {
	safe        uint64 // the journal is synced up to here
	first, last uint64 // the newest frames that follow each other; what is before them went past
	// covered: up to here all is durable once the ring is synced. flushed: it is.
	covered, flushed uint64
}

func (c cover) durable() uint64 { return max(c.safe, c.flushed) }

// add takes a frame that was written when the journal was synced up to safe. What has become safe since does not
// count: the frame does not say so, and a recovery that misses it would take the frame for one that was not flushed.
func (c *cover) add(sequence, safe uint64) {
	if sequence != c.last+1 {
		c.first = sequence
	}
	if c.last = sequence; c.first <= safe+1 {
		c.covered = sequence
	}
}
