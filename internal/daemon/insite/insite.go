// Package insite moves a gateway's work into the process of the site at the same host, and back (ADR 0063).
//
// The gateway listens at a socket in its folder. One connection is one stay:
//
//	site                          gateway
//	its program's identity  ──►   stops serving
//	starts serving          ◄──   its settings, its log and its listening sockets
//	its ready line          ──►
//	heartbeats              ──►
//	why it must stay apart  ──►   (only if it must)
//
// The site stops serving when the gateway closes its half, and closes the connection when it has stopped.
package insite

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// dialInterval is how often a site looks for its gateway.
	dialInterval = 500 * time.Millisecond
	// heartbeatInterval is how often a site shows its gateway that it does not hang.
	heartbeatInterval = 2 * time.Second
	// filesMax bounds the descriptors of one message. It is Linux's limit.
	filesMax = 253
)

// Socket returns where the gateway with a data folder listens for its site.
func Socket(data string) string { return filepath.Join(data, "site.sock") }

// Stay is what a gateway needs to serve in one process, until it moves or stops.
type Stay struct {
	Listeners []net.Listener
	// Ready is called with the gateway's ready line.
	Ready func(line string) error
	// Separate keeps the gateway out of the site's process until its next start. It reports whether the gateway is
	// outside already. Otherwise the stay ends.
	Separate func(why string) bool
	// Apart says why the gateway runs in its own process, or returns "" in the site's.
	Apart func() string
}

// Settings are a gateway's flags, by name.
type Settings map[string][]string

// message is any message on the connection, in JSON. Both ends are the same program, except for the first message.
type message struct {
	Program  string   `json:"program,omitempty"`
	Settings Settings `json:"settings,omitempty"`
	Ready    string   `json:"ready,omitempty"`
	Process  int      `json:"process,omitempty"` // the site's, with Ready
	Apart    string   `json:"apart,omitempty"`
}

// thisProgram identifies the running program file, and the folder at which relative paths in settings begin.
func thisProgram() (string, error) {
	// This link leads to the running program even after an upgrade has put another file at its path.
	file, err := os.Stat("/proc/self/exe")
	if err != nil {
		return "", err
	}
	folder, err := syscall.Getwd()
	return fmt.Sprint(file.Size(), " ", file.ModTime().UnixNano(), " ", folder), err
}

// withListeners calls serve with new listeners on duplicates of the listening sockets, and closes the listeners
// afterwards. The sockets themselves stay open. So a client that connects afterwards is not refused, but waits until
// the gateway serves again, in this process or the other.
func withListeners(sockets []*os.File, serve func([]net.Listener) error) error {
	var all []net.Listener
	defer func() {
		for _, l := range all {
			_ = l.Close() // its server has closed it, unless the start has failed
		}
	}()
	for _, socket := range sockets {
		l, err := net.FileListener(socket)
		if err != nil {
			return err
		}
		all = append(all, l)
	}
	return serve(all)
}

// sendFiles passes the descriptors of files over conn, along with one byte of data.
func sendFiles(conn *net.UnixConn, files []*os.File) error {
	var descriptors []int
	for _, f := range files {
		descriptors = append(descriptors, int(f.Fd()))
	}
	_, _, err := conn.WriteMsgUnix([]byte{0}, syscall.UnixRights(descriptors...), nil)
	return err
}

// receiveFiles is the other end of sendFiles.
func receiveFiles(conn *net.UnixConn) (files []*os.File, _ error) {
	control := make([]byte, syscall.CmsgSpace(4*filesMax))
	_, n, _, _, err := conn.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseSocketControlMessage(control[:n])
	if err != nil || len(messages) != 1 {
		return nil, errors.Join(errors.New("the gateway has sent no sockets"), err)
	}
	descriptors, err := syscall.ParseUnixRights(&messages[0])
	for _, fd := range descriptors {
		files = append(files, os.NewFile(uintptr(fd), "the gateway's"))
	}
	return files, err
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // nothing is buffered
	}
}

// interruptReads makes reads of conn fail once ctx has ended, and a delay has passed.
func interruptReads(ctx context.Context, conn net.Conn, delay time.Duration) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Now().Add(delay)) }) // fails only if it is closed
}
