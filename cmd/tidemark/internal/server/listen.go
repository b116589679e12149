package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/base/fault"
)

const (
	// UnixPrefix marks an NBD address as the path of a unix socket.
	UnixPrefix = "unix:"
	// UnixPathMax is the longest path that fits a socket address.
	UnixPathMax = 107
	// socketMode admits only the user that runs the process.
	socketMode        = 0o600
	staleProbeTimeout = 2 * time.Second
)

// SplitAddress validates HOST:PORT and returns the host.
func SplitAddress(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", fmt.Errorf("port %q: %w", port, err)
	}
	return host, nil
}

// isLoopback reports whether a host is reachable only from this machine. The only name that counts is localhost,
// because the address of any other name can change.
func isLoopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

// checkListener validates the HOST:PORT that a flag gives. Unless allowed is set, it rejects an address that other
// machines can reach. protection names the flags that would protect the listener, for the error message.
func checkListener(flag, address, protection string, allowed bool) error {
	host, err := SplitAddress(address)
	if err != nil {
		return fault.New(fault.Usage, "--%s %q: write it like 127.0.0.1:4222", flag, address)
	}
	if !allowed && !isLoopback(host) {
		return fault.New(fault.Usage, "--%s %s can be reached from other hosts without credentials or TLS: listen on 127.0.0.1, protect it with %s, or say --insecure", flag, address, protection)
	}
	return nil
}

// checkNBD validates a value of --nbd, which is HOST:PORT or unix:PATH. It rejects an address for other machines if users
// would refuse all their clients, whose users cannot be told.
func checkNBD(address string, users localusers.Rule) error {
	path, isUnix := strings.CutPrefix(address, UnixPrefix)
	if !isUnix {
		if host, err := SplitAddress(address); err == nil && !isLoopback(host) && !users.All {
			return fault.New(fault.Usage, "--nbd %s can be reached from other hosts, whose clients need certificates: listen on 127.0.0.1, "+
				"give --nbd-tls-client-ca with --nbd-tls-cert and --nbd-tls-key, or admit every client with --insecure", address)
		}
		return checkListener("nbd", address, "", true) // only the syntax is left to check
	}
	if len(path) == 0 || len(path) > UnixPathMax {
		return fault.New(fault.Usage, "--nbd %q: the path of a socket has 1 to %d bytes", address, UnixPathMax)
	}
	return nil
}

// addresses formats listeners in the syntax of --nbd, for a ready line.
func addresses(listeners []net.Listener) string {
	var all []string
	for _, l := range listeners {
		address := l.Addr().String()
		if l.Addr().Network() == "unix" {
			address = UnixPrefix + address
		}
		all = append(all, quoted(address))
	}
	return strings.Join(all, ",")
}

// listen opens HOST:PORT or unix:PATH.
func listen(ctx context.Context, address string) (net.Listener, error) {
	path, isUnix := strings.CutPrefix(address, UnixPrefix)
	if !isUnix {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
		if err != nil {
			return nil, listenError(address, err)
		}
		return l, nil
	}
	if err := removeStale(ctx, path); err != nil {
		return nil, err
	}
	// Set the mode before the socket is bound, so that other users can never connect.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		var chmodErr error
		if err := raw.Control(func(fd uintptr) { chmodErr = syscall.Fchmod(int(fd), socketMode) }); err != nil {
			return err
		}
		return chmodErr
	}}
	l, err := config.Listen(ctx, "unix", path)
	if err != nil {
		return nil, listenError(address, err)
	}
	if err := os.Chmod(path, socketMode); err != nil { // for kernels that ignore the Fchmod
		_ = l.Close()
		return nil, listenError(address, err)
	}
	return l, nil
}

func listenError(address string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fault.New(fault.Busy, "listen on %s: another process does so already", address)
	}
	return fmt.Errorf("listen on %s: %w", address, err)
}

// removeStale removes a socket that refuses connections, because its process is gone. It leaves anything else at that
// path alone.
func removeStale(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("listen on %s%s: %w", UnixPrefix, path, err)
	case info.Mode()&fs.ModeSocket == 0:
		return fault.New(fault.Usage, "listen on %s%s: there is something else than a socket", UnixPrefix, path)
	}
	conn, err := (&net.Dialer{Timeout: staleProbeTimeout}).DialContext(ctx, "unix", path)
	if err == nil {
		_ = conn.Close()
		return fault.New(fault.Busy, "listen on %s%s: another process does so already", UnixPrefix, path)
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("listen on %s%s: %w", UnixPrefix, path, err)
	}
	return os.Remove(path)
}

// checkAddressFree returns an error if an address is not available. The embedded NATS server would report that only
// after half a minute.
func checkAddressFree(ctx context.Context, address string) error {
	l, err := listen(ctx, address)
	if err != nil {
		return err
	}
	return l.Close()
}

// notifyReady tells the service manager that the process is ready, if NOTIFY_SOCKET is set (systemd's Type=notify).
func notifyReady(log *slog.Logger) {
	if _, err := daemon.SdNotify(false, daemon.SdNotifyReady); err != nil {
		log.Warn("could not notify the service manager of readiness", "error", err)
	}
}

// passedListeners returns the sockets that a service manager has passed to the process, which begin at descriptor 3
// (see sd_listen_fds). It does not use the function of go-systemd, because that function requires LISTEN_PID, and takes
// over all descriptors before it has checked any.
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
