package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"tidemark/internal/base/fault"
)

// notifySocket is the environment variable that names the service manager's socket.
const notifySocket = "NOTIFY_SOCKET"

// notifyReady sends READY=1 to the service manager, if NOTIFY_SOCKET is set (systemd's Type=notify). The protocol is
// sd_notify's: one datagram to that socket. A name that begins with @ is an abstract socket.
func notifyReady(ctx context.Context, socket string) error {
	if socket == "" {
		return nil
	}
	if name, abstract := strings.CutPrefix(socket, "@"); abstract {
		socket = "\x00" + name
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unixgram", socket)
	if err != nil {
		return fmt.Errorf("tell the service manager: %w", err)
	}
	defer func() { _ = conn.Close() }() // the datagram has been sent
	if _, err := conn.Write([]byte("READY=1")); err != nil {
		return fmt.Errorf("tell the service manager: %w", err)
	}
	return nil
}

// passedListeners returns the sockets that a service manager has passed to the process from descriptor 3 on
// (sd_listen_fds).
func passedListeners() (all []net.Listener, err error) {
	const first = 3
	n, _ := strconv.Atoi(os.Getenv("LISTEN_FDS")) // without it there are none
	if pid := os.Getenv("LISTEN_PID"); pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return nil, nil // they were for the parent
	}
	for fd := first; fd < first+n; fd++ {
		file := os.NewFile(uintptr(fd), "passed socket")
		l, err := net.FileListener(file)
		if err = errors.Join(err, file.Close()); err != nil {
			return all, fault.New(fault.Usage, "LISTEN_FDS: descriptor %d is no listening socket: %w", fd, err)
		}
		all = append(all, l)
	}
	return all, nil
}
