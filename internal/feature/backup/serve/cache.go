package serve

import (
	"container/list"
	"sync"

	"tidemark/internal/feature/backup/repo"
)

// entryBytes is about the memory for a line of a list, and for the bookkeeping of an object.
const entryBytes = 160

// object is a chunk or a list. It never changes.
type object struct {
	name string
	data []byte
	list []repo.Chunk
}

func (o *object) bytes() uint64 { return uint64(cap(o.data) + (len(o.list)+1)*entryBytes) }

// cache keeps the objects that were used last, up to a number of bytes.
type cache struct {
	limit uint64

	mu     sync.Mutex
	bytes  uint64
	order  list.List // of *object, the last used first
	byName map[string]*list.Element
}

func newCache(limit uint64) *cache { return &cache{limit: limit, byName: map[string]*list.Element{}} }

func (c *cache) get(name string) (*object, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.byName[name]
	if e == nil {
		return nil, false
	}
	c.order.MoveToFront(e)
	o, ok := e.Value.(*object)
	return o, ok
}

func (c *cache) add(o *object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byName[o.name] != nil {
		return
	}
	c.byName[o.name] = c.order.PushFront(o)
	c.bytes += o.bytes()
	for c.bytes > c.limit {
		oldest, _ := c.order.Remove(c.order.Back()).(*object)
		delete(c.byName, oldest.name)
		c.bytes -= oldest.bytes()
	}
}
