package insite

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"tidemark/internal/base/wait"
)

// Site is the side of a site's process.
type Site struct {
	Socket string
	Log    *slog.Logger
	// Serve runs a gateway until ctx ends. log is the standard error of the gateway's process.
	Serve func(ctx context.Context, settings Settings, log io.Writer, stay Stay) error
	// Settled is called whenever the gateway serves here, or is found not to. A site that is ready only then disconnects
	// no guest that starts after it.
	Settled func()
}

// Run does the work of this host's gateway inside the site's process, whenever the gateway hands that work over, until
// ctx ends. No failure of the gateway ends the site.
func (s Site) Run(ctx context.Context) error {
	if _, err := os.Stat(filepath.Dir(s.Socket)); err != nil {
		s.Log.Warn("the folder of --host-gateway cannot be used yet", "error", err)
	}
	reported := "" // the last error that was logged
	for {
		err := s.stay(ctx)
		absent := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		failed := err != nil && !absent && ctx.Err() == nil
		if failed && err.Error() != reported {
			reported = err.Error()
			s.Log.Warn("the gateway does not run in this process: see also its own log", "error", err)
		}
		s.Settled()
		if !wait.Sleep(ctx, dialInterval) {
			return nil
		}
	}
}

// stay connects to the gateway's process, and receives its log file, listening sockets and settings. It then serves the
// gateway's clients in this process, until the gateway closes the connection or ctx ends. If serving fails, it tells
// the gateway to remain in its own process. The package comment has the protocol.
func (s Site) stay(ctx context.Context) error {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: s.Socket})
	if err != nil {
		return err
	}
	defer conn.Close()
	stopInterrupting := interruptReads(ctx, conn, 0)
	defer stopInterrupting()
	// Each write has a deadline, because it could otherwise block forever on a gateway that is frozen.
	send := func(m message) error {
		return errors.Join(conn.SetWriteDeadline(time.Now().Add(helloTimeout)), json.NewEncoder(conn).Encode(m))
	}
	var m message
	if m.Program, err = thisProgram(); err != nil {
		return err
	}
	if err := send(m); err != nil {
		return err
	}
	files, err := receiveFiles(conn)
	defer closeFiles(files)
	if err != nil {
		return err
	}
	if err := json.NewDecoder(conn).Decode(&m); err != nil {
		return err
	}

	serving, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		_, _ = io.Copy(io.Discard, conn) // any end means that the gateway has stopped
		stop()
	}()
	go func() {
		for wait.Sleep(serving, heartbeatInterval) {
			_ = send(message{}) // a heartbeat; if the connection is broken, the goroutine above notices
		}
	}()
	stay := Stay{
		Ready: func(line string) error {
			defer s.Settled()
			s.Log.Info("the gateway runs in this process")
			return send(message{Ready: line, Process: os.Getpid()})
		},
		Apart: func() string { return "" },
		Separate: func(why string) bool {
			_ = send(message{Apart: why}) // a gateway that is gone has nothing to remember
			stop()
			return false
		},
	}
	logFile, sockets := files[0], files[1:]
	err = withListeners(sockets, func(listeners []net.Listener) error {
		stay.Listeners = listeners
		return s.Serve(serving, m.Settings, logFile, stay)
	})
	if err != nil && serving.Err() == nil {
		stay.Separate("it has failed there: " + err.Error())
	}
	return err
}
