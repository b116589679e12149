package guest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/record"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/deviceproto"
)

const (
	// SettingsFile has a host's settings for its guests.
	SettingsFile = "/etc/tidemark/guest.env"
	// ExemptSetting lists the directories whose guests never wait for other sites.
	ExemptSetting   = "TIDEMARK_GUEST_NO_PEER_WAIT"
	peerWaitSetting = "TIDEMARK_GUEST_PEER_WAIT"
	peerWaitDefault = 15 * time.Minute
	peersInterval   = time.Second
)

// setting returns the last value of a variable in the text of [SettingsFile].
func setting(settings, name string) (value string) {
	for line := range strings.Lines(settings) {
		if key, text, _ := strings.Cut(line, "="); strings.TrimSpace(key) == name {
			value = strings.Trim(text, "\"' \t\r\n")
		}
	}
	return value
}

// peerWait returns why the start of a directory's guest must wait for other sites, which may have taken the guest over.
// awaited names the sites that the guest's site has not heard from, and for how long. settings is the text of
// [SettingsFile], which can limit the wait or exempt the directory. The result is "" if the guest need not wait.
func peerWait(awaited deviceproto.Awaited, settings, directory string) string {
	bound := peerWaitDefault
	remark := ""
	if text := setting(settings, peerWaitSetting); text != "" {
		if parsed, err := quantity.ParseDuration(text); err == nil && parsed >= 0 {
			bound = parsed
		} else {
			remark = " (" + peerWaitSetting + " is no duration, and is ignored)"
		}
	}

	exempt := strings.Fields(strings.ReplaceAll(setting(settings, ExemptSetting), ",", " "))
	if len(awaited.Sites) == 0 || awaited.For >= bound || slices.Contains(exempt, directory) {
		return ""
	}
	if awaited.Offline {
		return "its site has started without a network, and tries for some seconds to ask " + strings.Join(awaited.Sites, " and ")
	}
	minutesLeft := (bound-awaited.For-1)/time.Minute + 1 // rounded up
	return fmt.Sprintf("its site was down for long, and %s may have taken it over; the wait ends within %d min%s",
		strings.Join(awaited.Sites, " or "), minutesLeft, remark)
}

// cannotTell reports whether err means that the NBD server is no gateway, but a site's own NBD socket.
func cannotTell(err error) bool {
	refusal, refused := errors.AsType[*nbdclient.RefusedError](err)
	return refused && refusal.Reply == wire.RepErrUnsup
}

// awaitPeers waits while the guest's site has yet to hear from other sites that may have taken the guest over. It fails
// if ctx ends first. h.peerWait has the reason for as long as the wait lasts. A start by `guest start` does not wait,
// because an operator has decided on it.
func (h *hook) awaitPeers(ctx context.Context) error {
	l := h.domain.label()
	if l.Backup != "" { // the guest's disks come from `backup serve`, and not from a site
		return nil
	}
	for {
		awaited, err := h.awaited(ctx, l.Gateway, l.Directory+"/"+record.ImageName)
		settings, _ := os.ReadFile(h.files.path(SettingsFile)) // the file is optional
		switch {
		case cannotTell(err), h.commanded():
			h.peerWait = ""
		case err == nil:
			h.peerWait = peerWait(awaited, string(settings), l.Directory)
		case ctx.Err() == nil || h.peerWait == "":
			// The request has failed. If ctx has ended during a wait for other sites, this case is skipped, so that the
			// error below gives the reason for that wait.
			h.peerWait = ""
			return h.unserved(err)
		}
		if h.peerWait == "" {
			return nil
		}
		if h.onPeerWait != nil {
			h.onPeerWait(h.peerWait)
		}
		if !wait.Sleep(ctx, peersInterval) {
			return fault.New(fault.NotReady, "%s", h.peerWait)
		}
	}
}
