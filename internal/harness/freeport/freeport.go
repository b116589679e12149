// Package freeport reserves addresses on loopback for servers that must know them before they listen, or
// that come back to them.
//
// A port that the kernel chose is not safe once it is closed: the kernel gives it to the next listener or outgoing
// connection. So ports are taken from below its range, and each is marked by a UDP socket of the same number,
// which keeps other processes that use this package off it.
package freeport

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

const (
	lowest, highest = 12000, 32000 // Linux chooses from 32768 on, macOS from 49152
	tries           = 100
)

// Reserve returns a TCP address that is not in use. It is reserved until ctx ends.
func Reserve(ctx context.Context) (address string, err error) {
	for range tries {
		address = fmt.Sprintf("127.0.0.1:%d", lowest+rand.IntN(highest-lowest))
		if err = reserve(ctx, address); err == nil {
			return address, nil
		}
	}
	return "", fmt.Errorf("find a free port: %w", err)
}

func reserve(ctx context.Context, address string) error {
	var config net.ListenConfig
	mark, err := config.ListenPacket(ctx, "udp", address)
	if err != nil {
		return err
	}
	probe, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return errors.Join(err, mark.Close())
	}
	context.AfterFunc(ctx, func() { _ = mark.Close() }) // it has carried nothing
	return probe.Close()
}
