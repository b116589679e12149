package sshsigner

import (
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"tidemark/internal/base/fault"
)

// Login is where ssh logs in. User and Port are empty if ssh's configuration chooses them.
type Login struct {
	User string
	Host string // an IPv6 address has no brackets
	Port string
}

// ParseLogin reads [ssh://][USER@]HOST[:PORT]. An IPv6 address needs brackets only before a port.
func ParseLogin(text string) (Login, error) {
	malformed := fault.New(fault.Usage,
		"write the ssh login as USER@HOST or USER@HOST:PORT, without a password, and an IPv6 address as in root@[2001:db8::1]:22")
	if rest, isURL := strings.CutPrefix(text, "ssh://"); isURL {
		text = strings.TrimSuffix(rest, "/")
	}
	if strings.ContainsAny(text, "/?#") {
		return Login{}, malformed
	}

	// Bring the text into the form of a URL, whose parser does the rest.
	hostStart := strings.LastIndex(text, "@") + 1
	user := text[:hostStart]
	host := text[hostStart:]
	if address, err := netip.ParseAddr(host); err == nil && address.Is6() {
		host = "[" + host + "]"
	}
	if !strings.Contains(host, "%25") { // ssh takes an IPv6 zone as in fe80::1%eth0, but a URL must escape the %
		host = strings.Replace(host, "%", "%25", 1)
	}
	u, err := url.Parse("ssh://" + user + host)
	if err != nil {
		return Login{}, malformed
	}
	login := Login{User: u.User.Username(), Host: u.Hostname(), Port: u.Port()}
	if _, hasPassword := u.User.Password(); hasPassword || !login.isValid() {
		return Login{}, malformed
	}
	return login, nil
}

// isValid reports whether ssh can take the login: the port is a number, a host with a colon is an IPv6 address, and the
// host does not look like an option.
func (l Login) isValid() bool {
	if l.Port != "" {
		if port, err := strconv.ParseUint(l.Port, 10, 16); err != nil || port == 0 {
			return false
		}
	}
	if _, err := netip.ParseAddr(l.Host); err != nil && strings.Contains(l.Host, ":") {
		return false
	}
	return l.Host != "" && !strings.HasPrefix(l.Host, "-")
}

// String returns the login as [USER@]HOST[:PORT], escaped as in a URL. So the result can also be part of a libvirt URI.
func (l Login) String() string {
	u := url.URL{Host: strings.TrimSuffix(net.JoinHostPort(l.Host, l.Port), ":")}
	if l.User != "" {
		u.User = url.User(l.User)
	}
	return strings.TrimPrefix(u.String(), "//")
}

// Arguments returns the arguments of ssh that select the user, the port and the host. The remote command goes after
// them. They are separate options rather than one ssh:// URL, because ssh cannot parse a URL with an IPv6 address.
func (l Login) Arguments() (args []string) {
	if l.User != "" {
		args = append(args, "-l", l.User)
	}
	if l.Port != "" {
		args = append(args, "-p", l.Port)
	}
	return append(args, "--", l.Host)
}
