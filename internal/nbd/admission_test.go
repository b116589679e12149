package nbd_test

import (
	"encoding/binary"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
)

func TestHandshakeDeadline(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := serve(t, nbd.Limits{HandshakeTimeout: time.Second}, newDisk())
	silent, halfway := s.dial(t), s.dial(t).hello()
	halfway.send(wire.AppendOption(nil, wire.OptGo, export("disk"))[:20])
	silent.recv(18)
	silent.gone()
	halfway.gone()
	stays := s.simple(t)
	// The deadline of the handshake must not outlive it.
	late := s.dial(t)
	late.recv(18)
	late.gone()
	stays.alive()
}

func TestHandshakesBeyondTheLimitEvictTheOldest(t *testing.T) {
	d := newDisk()
	s := serve(t, nbd.Limits{Handshakes: 2}, d)
	oldest := s.dial(t).hello()
	oldest.expect(wire.RepAck, wire.OptInfo, export("disk")) // has a device open
	older := s.dial(t).hello()
	s.simple(t).alive()
	oldest.gone()
	older.expect(wire.RepAck, wire.OptGo, export("disk"))
	older.alive()
	s.stop()
	s.wait(t)
	if opened, closed := d.Sessions(); opened != 3 || closed != 3 {
		t.Errorf("opened %d, closed %d", opened, closed)
	}
}

func TestSilentConnectionsShutOutNoClient(t *testing.T) {
	s := serve(t, nbd.Limits{HandshakeTimeout: time.Hour}, newDisk())
	stays := s.simple(t)
	for range 2 {
		for range 200 {
			s.dial(t)
		}
		s.simple(t).alive()
	}
	stays.alive()
}

// TestEvictionAtTheEndOfAHandshake evicts connections in every state of the handshake. A client whose handshake has
// succeeded must stay connected.
func TestEvictionAtTheEndOfAHandshake(t *testing.T) {
	d := newDisk()
	s := serve(t, nbd.Limits{Handshakes: 1}, d)
	hello := binary.BigEndian.AppendUint32(nil, wire.HandshakeFixedNewstyle|wire.HandshakeNoZeroes)
	hello = wire.AppendOption(hello, wire.OptGo, export("disk"))
	hello = wire.Request{Command: wire.CmdFlush, Cookie: 1}.Append(hello)
	want := 18 + wire.OptReplySize + 12 + wire.OptReplySize + wire.SimpleSize
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for range 50 {
				conn, err := net.Dial("unix", s.path)
				if err != nil {
					t.Error(err)
					return
				}
				_ = conn.SetDeadline(time.Now().Add(waitTimeout))
				_, _ = conn.Write(hello)
				b := make([]byte, want)
				if n, err := io.ReadFull(conn, b); n > 18 && err != nil {
					t.Errorf("cut off after %d bytes of %d: %v", n, want, err)
				}
				_ = conn.Close()
			}
		})
	}
	clients.Wait()
	s.stop()
	s.wait(t)
	if opened, closed := d.Sessions(); opened != closed {
		t.Errorf("opened %d, closed %d", opened, closed)
	}
}

// TestConnectionsBeyondTheLimitAreToldSo: a client can show why it gets nothing, and gets it once
// another has left.
func TestConnectionsBeyondTheLimitAreToldSo(t *testing.T) {
	d := newDisk()
	s := serve(t, nbd.Limits{Connections: 2, HandshakeTimeout: time.Hour}, d)
	silent, first, second := s.dial(t), s.simple(t), s.simple(t) // a silent connection does not count as a session
	silent.recv(18)
	third := s.dial(t).hello()
	third.expect(wire.RepAck, wire.OptInfo, export("disk"))
	if told := third.expect(wire.RepErrPolicy, wire.OptGo, export("disk")); !strings.Contains(told[0].data, "2 connections are open") {
		t.Errorf("it is told %+v", told)
	}
	old := s.dial(t).hello()
	old.send(wire.AppendOption(nil, wire.OptExportName, []byte("disk")))
	old.gone()
	first.alive()
	second.send(wire.Request{Command: wire.CmdDisconnect}.Append(nil))
	second.gone()
	for deadline := time.Now().Add(waitTimeout); ; { // the place is free a moment after the connection is
		if told := third.option(wire.OptGo, export("disk")); told[0].kind == wire.RepInfo {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("there is never a place again")
		}
	}
	s.stop()
	s.wait(t)
	if opened, closed := d.Sessions(); opened != closed {
		t.Errorf("opened %d, closed %d", opened, closed)
	}
}
