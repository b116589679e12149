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

// notifySocket is the variable by which a service manager says where it listens.
const notifySocket = "NOTIFY_SOCKET"

// tellSupervisor says READY=1 to the service manager that started the process, if there is
// one that asked for it (systemd's Type=notify; the protocol is sd_notify's): one datagram
// to the socket that NOTIFY_SOCKET names. A name that begins with @ is an abstract one.
func tellSupervisor(ctx context.Context, socket string) error {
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
	defer func() { _ = conn.Close() }() // what was written to it was delivered
	if _, err := conn.Write([]byte("READY=1")); err != nil {
		return fmt.Errorf("tell the service manager: %w", err)
	}
	return nil
}

// passedListeners returns the sockets that a service manager holds for the process (sd_listen_fds): they are open
// from descriptor 3 on.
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
