package client_test

import (
	"bytes"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
)

func TestWriteThatTheFrontLogCannotTakeIsAnsweredWhenItIsSafe(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	for name, writeback := range map[string]bool{"none": false, "writeback": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("b create n")
			var full atomic.Bool
			way := newLink(t, s.address())
			c, err := gateway.Open(gateway.Config{
				Data: sitetest.Folder(t), Sites: []gateway.Site{{URL: way.url}}, Writeback: writeback, Log: s.Log,
				FS: vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
					if full.Load() && op.Kind == vfstest.OpWrite {
						return syscall.ENOSPC
					}
					return nil
				}),
			})
			must(t, err)
			d, err := c.Directory(s.ctx, events.DirectoryName{Pool: "vms", Path: "/prod"})
			must(t, err)
			image, err := d.Open(s.ctx, "n", "", false)
			must(t, err)
			write := func(cell uint64, letter byte, fua bool) <-chan error {
				done := make(chan error, 1)
				image.Write(s.ctx, bytes.Repeat([]byte{letter}, cellBytes), offsetOf(cell), fua, func(err error) { done <- err })
				return done
			}
			must(t, <-write(0, 'a', true)) // until a flush every write is synced

			full.Store(true)
			s.syncs.Lock()
			done := write(1, 'b', false)
			select {
			case err := <-done:
				s.syncs.Unlock()
				t.Fatalf("answered while nothing becomes safe: %v", err)
			case <-time.After(brief):
				s.syncs.Unlock()
			}
			must(t, <-done)

			// What the log takes once there is room again is replayed, although it lacks the write before.
			full.Store(false)
			point := s.point()
			must(t, <-write(1, 'c', false), <-write(2, 'd', false), image.ReadAt(s.ctx, make([]byte, 1), offsetOf(2)))
			way.set(severed)
			s.losePower(point)
			way.lead(s.address())
			way.set(fair)
			s.wantRecovered("b")
			must(t, image.Close(s.ctx))
			d.Close()
			must(t, c.Close(s.ctx))
			s.want("n:acd")
		})
	}
}
