package store

// Idle reports whether only another entry can create work for [Compactor.Compact]. It is false while anything else
// blocks a merge, because such an obstacle, like a file shared with another directory, can disappear without notice.
func (c *Compactor) Idle() bool {
	c.core.applying.Lock()
	defer c.core.applying.Unlock()
	if c.held() || len(c.layers.doomed) > 0 || len(c.trash.images) > 0 || len(c.jobs.surplus) > 0 {
		return false
	}
	kept := c.catalogue.snapshotted()
	for _, l := range c.layers.byID {
		if l.parent != nil && !kept[l.parent] {
			return false
		}
	}
	for _, img := range c.catalogue.images {
		if img.parent == nil && !img.grafted && img.root().parent != nil {
			return false
		}
	}
	return true
}
