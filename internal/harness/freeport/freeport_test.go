package freeport

import (
	"net"
	"testing"
)

func TestAddressIsReservedOnceAndCanBeListenedAt(t *testing.T) {
	address, err := Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if reserve(t.Context(), address) == nil {
		t.Errorf("%s was reserved twice", address)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address)
	if err != nil {
		t.Fatalf("who has reserved it cannot listen: %v", err)
	}
	_ = listener.Close()
}

func TestAddressOfAServerIsNotReserved(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	if reserve(t.Context(), listener.Addr().String()) == nil {
		t.Errorf("%s was reserved while a server listens there", listener.Addr())
	}
}
