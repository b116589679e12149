package bus

import "tidemark/internal/base/diskspace"

// Gauge returns the gauge of the disks that this process watches, or nil.
func (b *Bus) Gauge() *diskspace.Gauge {
	disks, _ := b.space.(*diskspace.Disks)
	return disks.Gauge()
}

// Held is [Log.Size] with the bytes that are [Log.Kept].
func (l *Log) Held() uint64 { return l.held.Load() }
