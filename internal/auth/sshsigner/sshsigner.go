// Package sshsigner logs in at a site with an operator's key that stays on the site's host.
//
// A [Signer] runs `tidemark access sign` there through ssh, which is [Serve]. That sends a [Hello], and then answers
// each challenge of the NATS server with its signature. Each message is a line of JSON. One session serves all
// connections of a command, because a move opens more of them at once than sshd admits logins.
package sshsigner

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

const (
	// answerTimeout limits the login, and each signature.
	answerTimeout = 20 * time.Second
	// exitTimeout limits the wait for a child of ssh that keeps its pipes open.
	exitTimeout = time.Second
)

// Hello describes a site. It has no secret.
type Hello struct {
	Key       string `json:"key"` // the public half
	Site      string `json:"site"`
	UUID      string `json:"uuid"`
	URL       string `json:"url"`
	Authority string `json:"authority,omitempty"`
}

// Serve is the end of the ssh session that runs on the site's host, where the operator's key is. It first writes h, the
// description of the site, with the public half of key. Then it reads the login challenges of a NATS server from in,
// and writes a signature for each to out, until in ends. Each message is one line of JSON.
func Serve(in io.Reader, out io.Writer, h Hello, key *keys.Key) error {
	lines := bufio.NewScanner(in)
	answers := json.NewEncoder(out)
	h.Key = key.Public()
	if err := answers.Encode(h); err != nil {
		return err
	}
	for lines.Scan() {
		var challenge []byte
		if err := json.Unmarshal(lines.Bytes(), &challenge); err != nil {
			return err
		}
		signature, err := key.Sign(challenge)
		if err != nil {
			return err
		}
		if err := answers.Encode(signature); err != nil {
			return err
		}
	}
	return lines.Err()
}

// Signer asks one host for signatures. It logs in at its first use, and is safe for concurrent use.
type Signer struct {
	Login string

	mu      sync.Mutex
	session *session // nil while there is none
}

// Hello returns the description of the site that the remote host has sent, with the public half of the operator's key.
// It logs in through ssh if there is no session yet.
func (s *Signer) Hello() (Hello, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.open(); err != nil {
		return Hello{}, err
	}
	return s.session.hello, nil
}

// Option is a [nats.Option] that makes a connection log in as the site's operator, with signatures that the site's host
// makes through ssh. It requires TLS. Otherwise a false server could have the real server's challenge signed, and log
// in there with the signature.
func (s *Signer) Option(o *nats.Options) error {
	h, err := s.Hello()
	if err != nil {
		return err
	}
	o.Secure = true
	o.Nkey = h.Key
	o.SignatureCB = s.sign
	o.InboxPrefix = grants.Inbox(h.Key)
	return nil
}

// sign has the site's host sign a NATS server's login challenge through ssh, and returns the signature. If the ssh
// session fails, sign logs in again and retries once, because a command that waits for a resync can run longer than a
// session lasts.
func (s *Signer) sign(challenge []byte) (signature []byte, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for range 2 {
		if err := s.open(); err != nil {
			return nil, err
		}
		_ = json.NewEncoder(s.session.in).Encode(challenge) // after an error no answer comes, and ssh says why
		if err = s.session.receive(&signature); err == nil {
			break
		}
		s.session = nil
	}
	return signature, err
}

// open logs in, unless there is a session. The caller holds s.mu.
func (s *Signer) open() (err error) {
	if s.session != nil {
		return nil
	}
	if s.session, err = logIn(s.Login); err != nil {
		return fault.New(fault.Timeout,
			"ssh %s: %w (it must log in without a question, at a host with a running site)", s.Login, err)
	}
	return nil
}

// Close ends the session, if there is one.
func (s *Signer) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.session != nil {
		s.session.end()
		s.session = nil
	}
}

// session is one ssh process. It also ends with this process, because its input does.
type session struct {
	cmd      *exec.Cmd
	in       io.WriteCloser
	out      io.ReadCloser
	lines    *bufio.Scanner
	messages strings.Builder
	hello    Hello
}

// logIn runs `tidemark access sign` through ssh at the host that text names, as [USER@]HOST[:PORT]. That command signs
// NATS login challenges with the operator's key. logIn returns the session once the command has sent its first message,
// which describes the site.
func logIn(text string) (*session, error) {
	login, err := ParseLogin(text)
	if err != nil {
		return nil, err
	}
	options := []string{
		"-T", "-oBatchMode=yes", "-oLogLevel=ERROR", "-oControlMaster=no",
		"-oForwardAgent=no", "-oForwardX11=no", // the host must get no power over this one, whatever the user's configuration says
		"-oClearAllForwardings=yes", "-oConnectTimeout=10", "-oServerAliveInterval=30",
	}
	args := slices.Concat(options, login.Arguments(), []string{"tidemark access sign"})
	s := &session{cmd: exec.CommandContext(context.Background(), "ssh", args...)}
	s.cmd.Stderr = &s.messages
	s.cmd.WaitDelay = exitTimeout
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // ssh must survive a closed terminal, as the move of a guest does
	if s.in, err = s.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	if s.out, err = s.cmd.StdoutPipe(); err != nil {
		return nil, err
	}
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	s.lines = bufio.NewScanner(s.out)
	if err := s.receive(&s.hello); err != nil {
		return nil, err
	}
	return s, nil
}

// receive decodes the next line of JSON from the ssh session into the given value. It skips lines that do not decode,
// because the remote login shell may print text of its own. If the output ends, or no message arrives within
// answerTimeout, receive ends the session, and returns what ssh wrote to standard error as the error.
func (s *session) receive(into any) error {
	limit := time.AfterFunc(answerTimeout, func() { _ = s.out.Close() }) // which ends the read
	defer limit.Stop()
	for s.lines.Scan() {
		if json.Unmarshal(s.lines.Bytes(), into) == nil {
			return nil
		}
	}

	s.end()
	messages := strings.Join(strings.Fields(s.messages.String()), " ") // on one line
	return errors.New(cmp.Or(messages, "no answer"))
}

// end closes the input of ssh, and waits for ssh to exit. It kills ssh only after exitTimeout, so that ssh has time to
// pass on the remote host's last message.
func (s *session) end() {
	limit := time.AfterFunc(exitTimeout, func() { _ = s.cmd.Process.Kill() }) // it may just have ended
	defer limit.Stop()
	_ = s.in.Close()
	_ = s.cmd.Wait() // the messages say more than its error
}
