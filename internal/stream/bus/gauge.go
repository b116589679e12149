package bus

import "tidemark/internal/base/diskspace"

// Disks returns the disks that this process watches, or nil.
func (b *Bus) Disks() *diskspace.Disks {
	disks, _ := b.space.(*diskspace.Disks)
	return disks
}

// Gauge returns the gauge of [Bus.Disks], or nil.
func (b *Bus) Gauge() *diskspace.Gauge { return b.Disks().Gauge() }

// Held is [Log.Size] with the bytes that are [Log.Kept].
func (l *Log) Held() uint64 { return l.held.Load() }
