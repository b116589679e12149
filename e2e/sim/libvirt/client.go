// Package libvirt is a fake of libvirt's daemon and of qemu. The simulator puts its [Client] in place of go-libvirt's, below
// Tidemark's package hypervisor. The tests in e2e/libvirt show how the real ones behave.
//
// It knows domains whose disks are NBD exports, with their error policies, and calls the hook. It has no block jobs, saved
// memory, migration, networks or guest agents. A call that it lacks panics.
package libvirt

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/url"
	"time"

	"github.com/digitalocean/go-libvirt"
)

const port = "16509"

// request is a call on its way. Only its number crosses the network, which is enough to delay or lose it.
type request struct {
	do       func(*Daemon) error
	err      error
	answered chan struct{}
}

//nolint:gochecknoglobals // clients and daemons find each other only through the network
var (
	requests    = map[uint64]*request{}
	lastRequest uint64
)

// Client has the methods of go-libvirt's client.
type Client struct {
	*libvirt.Libvirt // nil

	conn net.Conn
	lost chan struct{}
}

// Dial connects to the daemon of a URI's host, or of this one.
func Dial(ctx context.Context, u *url.URL) (*Client, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(cmp.Or(u.Hostname(), "127.0.0.1"), port))
	if err != nil {
		return nil, err
	}
	c := &Client{conn: conn, lost: make(chan struct{})}
	go func() {
		defer close(c.lost)
		eachRequest(conn, func(number uint64, r *request) {
			delete(requests, number)
			close(r.answered)
		})
	}()
	return c, nil
}

// eachRequest reads the numbers of requests until a connection ends.
func eachRequest(conn net.Conn, do func(uint64, *request)) {
	for number := uint64(0); binary.Read(conn, binary.BigEndian, &number) == nil; {
		do(number, requests[number])
	}
}

// serve answers the clients of a listener.
func (d *Daemon) serve(l net.Listener) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		if time.Now().Before(d.AwayUntil) {
			_ = conn.Close() // it has not been used
			continue
		}
		d.clients = append(d.clients, conn)
		go func() {
			defer conn.Close()
			eachRequest(conn, func(number uint64, r *request) {
				go func() {
					r.err = r.do(d)
					_ = binary.Write(conn, binary.BigEndian, number) // the client may be gone
				}()
			})
		}()
	}
}

// Restart breaks the connections of all clients, and admits none for a while. Virtual machines go on.
func (d *Daemon) Restart(takes time.Duration) {
	d.AwayUntil = time.Now().Add(takes)
	for _, conn := range d.clients {
		_ = conn.Close() // most have ended
	}
	d.clients = nil
}

// call runs a function in the daemon's process.
func (c *Client) call(do func(*Daemon) error) error {
	r := &request{do: do, answered: make(chan struct{})}
	lastRequest++
	requests[lastRequest] = r
	if err := binary.Write(c.conn, binary.BigEndian, lastRequest); err != nil {
		return err
	}
	select {
	case <-r.answered:
		return r.err
	case <-c.lost:
		return io.EOF
	}
}

// ask is [Client.call] for a function with a result.
func ask[T any](c *Client, do func(*Daemon) (T, error)) (result T, _ error) {
	err := c.call(func(d *Daemon) (err error) {
		result, err = do(d)
		return err
	})
	return result, err
}

// askDomain is [ask] about a domain.
func askDomain[T any](c *Client, ref libvirt.Domain, do func(*Domain) (T, error)) (T, error) {
	return ask(c, func(d *Daemon) (result T, _ error) {
		dom, err := d.find(func(dom *Domain) bool { return dom.ref().UUID == ref.UUID })
		if err != nil {
			return result, err
		}
		return do(dom)
	})
}

// tell is [askDomain] without a result.
func (c *Client) tell(ref libvirt.Domain, do func(*Domain) error) error {
	_, err := askDomain(c, ref, func(dom *Domain) (any, error) { return nil, do(dom) })
	return err
}

// constant returns a value once the daemon has answered.
func constant[T any](c *Client, value T) (T, error) {
	return ask(c, func(*Daemon) (T, error) { return value, nil })
}

func failure(code libvirt.ErrorNumber, format string, args ...any) error {
	return libvirt.Error{Code: uint32(code), Message: fmt.Sprintf(format, args...)}
}
