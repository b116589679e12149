package nbd

import (
	"net"
	"os"
	"syscall"
	"testing"
)

func TestFewSocketsAreWideAtATime(t *testing.T) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Close(pair[1]) }()
	file := os.NewFile(uintptr(pair[0]), "socket")
	defer func() { _ = file.Close() }()
	conn, err := net.FileConn(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	server := New(Config{})
	reading := func(sizes ...uint32) *session {
		s := &session{server: server, conn: conn}
		for _, n := range sizes {
			s.growSocketBuffer(n)
		}
		return s
	}
	small := reading(takeMax)
	if small.largeSocket {
		t.Error("small reads got a large buffer")
	}
	var last *session
	for i := range largeSocketsMax {
		if last = reading(takeMax+1, takeMax+1); !last.largeSocket {
			t.Fatalf("session %d got no large buffer", i)
		}
	}
	if small.releaseSocketBuffer(); reading(takeMax + 1).largeSocket {
		t.Error("one too many has a large buffer")
	}
	if last.releaseSocketBuffer(); !reading(takeMax + 1).largeSocket {
		t.Error("the large buffer of a session that has ended is lost")
	}
}
