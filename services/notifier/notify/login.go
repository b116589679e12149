package notify

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/services/notifier/notify/receiver"
)

// By default, fail2ban bans an address after 5 refused logins in 10 minutes. The nodes of a site may share one.
const (
	// refusalDelay is the time from a refused login to the next.
	refusalDelay = 15 * time.Minute
	// refusalsMax ends a series of refusals with less than refusalDelay between them, which only tests can cause.
	refusalsMax = 3
)

// login keeps a site from repeating a refused login so often that the server bans it. All receivers with the same user and
// password share one, and notifiers adopt each other's state. Another password makes another login, which is tried at once.
type login struct {
	receiver.Login
	file string
	log  *slog.Logger
	// busy is full during an attempt or a change of the state.
	busy  chan struct{}
	state atomic.Pointer[loginState]
}

// loginState is stored, so only add to it.
type loginState struct {
	api.ReceiverLogin
	// At is when this node learned of the state, so the clocks of others do not matter.
	At time.Time `json:"at"`
}

// allows reports whether a login at a receiver's server may be tried now. After a refusal, the next attempt must wait
// for refusalDelay, so that the server does not ban this site. A test that a person has asked for need not wait,
// because the server may have been repaired, unless there have been refusalsMax refusals in a row.
func (s loginState) allows(isTest bool, now time.Time) bool {
	return s.Refusals == 0 || hasPassed(refusalDelay, s.At, now) || (isTest && s.Refusals < refusalsMax)
}

// loadLogin returns the tracker of the refusals of one login, with the state that was saved in file, if there is any.
func loadLogin(id receiver.Login, file string, log *slog.Logger) *login {
	l := &login{Login: id, file: file, log: log, busy: make(chan struct{}, 1)}
	state := loginState{Account: id.Account}
	if err := readJSON(file, &state); err != nil {
		log.Warn("the record of refused logins cannot be read, so one may be repeated", "error", err)
	}
	l.state.Store(&state)
	return l
}

// guard wraps a receiver so that it does not repeat a refused login so often that the server bans this site. For some
// time after a refusal, the wrapped Send fails without connecting. Attempts with the same login run one at a time.
func (l *login) guard(r receiver.Receiver) receiver.Receiver {
	send := r.Send
	r.Send = func(ctx context.Context, m receiver.Message) error {
		select {
		case l.busy <- struct{}{}:
			defer func() { <-l.busy }()
		case <-ctx.Done():
			return ctx.Err()
		}
		if state := l.state.Load(); !state.allows(m.Test, time.Now()) {
			return receiver.Refused(fmt.Errorf("%s; to avoid a ban, this password is not tried again before %s",
				state.Error, state.At.Add(refusalDelay).UTC().Format("15:04 UTC")))
		}
		err := send(ctx, m)
		l.note(err)
		return err
	}
	return r
}

// note records the result of an attempt to send with this login. A refused login adds to the count of refusals in a
// row, or starts a new count if the last refusal was long ago. A success resets the count. Any other error changes
// nothing.
func (l *login) note(err error) {
	old := l.state.Load()
	next := api.ReceiverLogin{Account: l.Account, Version: old.Version + 1}
	switch {
	case receiver.IsRefused(err):
		next.Refusals = 1
		next.Password = l.Password
		next.Error = err.Error()
		if !hasPassed(refusalDelay, old.At, time.Now()) {
			next.Refusals += old.Refusals
		}
		l.store(next)
	case err == nil && old.Refusals > 0:
		l.store(next)
	}
}

// adopt takes over what another node's notifier knows about refusals of the same account, if that is newer than what
// this notifier knows. The nodes may share an address, which the server would ban for their refusals together. A
// refusal of a different password is ignored. l and other may be nil.
func (l *login) adopt(other *api.ReceiverLogin) {
	if l == nil || other == nil || other.Account != l.Account {
		return
	}
	if other.Refusals > 0 && other.Password != l.Password {
		return
	}
	select {
	case l.busy <- struct{}{}:
		defer func() { <-l.busy }()
	default:
		return // the login is in use, and the next assessment of the site brings the other node's state again
	}
	if other.Version > l.state.Load().Version {
		l.store(*other)
	}
}

func (l *login) store(shared api.ReceiverLogin) {
	state := &loginState{ReceiverLogin: shared, At: time.Now()}
	l.state.Store(state)
	if err := writeJSON(l.file, state); err != nil {
		l.log.Warn("the record of refused logins cannot be saved, so a restart may repeat one", "error", err)
	}
}

// describe returns the state for other notifiers. l may be nil.
func (l *login) describe() *api.ReceiverLogin {
	if l == nil {
		return nil
	}
	return &l.state.Load().ReceiverLogin
}
