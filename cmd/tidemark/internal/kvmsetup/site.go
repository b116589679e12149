package kvmsetup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"

	"tidemark/internal/guest"
)

const (
	listenVariable = "TIDEMARK_LISTEN"
	defaultPort    = "4222"
)

var (
	validSiteName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]*$`)
	validAddress  = regexp.MustCompile(`^[\]\[A-Za-z0-9_.:-]+$`)
)

func siteUnit(name string) string     { return "tidemark-site@" + name + ".service" }
func siteSettings(name string) string { return settingsFolder + "/" + name + ".env" }

// startSite implements `tidemark-kvm-setup site`. It enables and starts the named site at this host, and checks that
// the site listens at address. For a new site, it also sets the gateway up to run inside the site's process.
func (s setup) startSite(ctx context.Context, name, address string) error {
	if !validSiteName.MatchString(name) {
		return fmt.Errorf("write the site's name with a-z, 0-9 and -, such as east, not '%s'", name)
	}
	public, err := s.checkAddress(ctx, address)
	if err != nil {
		return err
	}
	if err := s.checkRunningSite(ctx, name); err != nil {
		return err
	}

	if !s.exists("/var/lib/tidemark/" + name) { // an existing host keeps its set-up
		if err := errors.Join(s.placeGateway(ctx, inSite, name), s.setVariable(guest.SettingsFile, guest.WeekSetting, "true")); err != nil {
			return err
		}
	}
	if err := s.setAddress(ctx, name, address); err != nil {
		return err
	}
	here := s.here()
	if err := here.do(ctx, "systemctl", "enable", "--now", siteUnit(name)); err != nil {
		return err
	}

	started, err := here.site(ctx)
	if err == nil && started.Name != name {
		err = fmt.Errorf("site %s answers at this host", started.Name)
	}
	if err == nil {
		err = s.machine.awaitListener(ctx, public)
	}
	if err != nil {
		return fmt.Errorf("site %s does not listen at %s (%w): see journalctl -u %s", name, address, err, siteUnit(name))
	}
	s.sayf("site %s listens at %s", name, address)
	return nil
}

// setAddress sets the address at which a site listens, and restarts a site that runs with another.
func (s setup) setAddress(ctx context.Context, name, address string) error {
	here := s.here()
	had, err := s.variable(siteSettings(name), listenVariable)
	restarts := had != "" && had != address && here.isActive(ctx, siteUnit(name))
	if err == nil && restarts {
		err = here.checkSiteRestart(ctx)
	}
	if err == nil {
		err = s.setVariable(siteSettings(name), listenVariable, address)
	}
	if err != nil || !restarts {
		return err
	}
	s.warnf("the site restarts, because it listened at %s: see 'A host gets another address' in the guide for the other host", had)
	return here.do(ctx, "systemctl", "restart", siteUnit(name))
}

// checkAddress returns an address as HOST:PORT, and fails unless it belongs to this host. With any other address, the
// site's systemd unit would keep trying to listen for ever.
func (s setup) checkAddress(ctx context.Context, address string) (string, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		name = strings.Trim(address, "[]")
		port = defaultPort
	}
	if !validAddress.MatchString(address) || name == "" {
		return "", fmt.Errorf("'%s' is not a host's name or address, such as east.example.org", address)
	}
	err = s.machine.canListen(ctx, name)
	if _, unresolved := errors.AsType[*net.DNSError](err); unresolved {
		return "", fmt.Errorf("this host cannot resolve %s: give its IP address", name)
	}
	if err != nil {
		return "", fmt.Errorf("this host cannot listen at %s (%w): give a name or address of its own", name, err)
	}
	return net.JoinHostPort(name, port), nil
}

// checkRunningSite fails if this host already runs a site that the set-up would have to stop: a site with another name,
// or the named site without a configured address to listen at.
func (s setup) checkRunningSite(ctx context.Context, name string) error {
	running, err := s.here().site(ctx)
	if err != nil {
		return nil //nolint:nilerr // none runs
	}
	if running.Name != name {
		return fmt.Errorf("this host runs the site %s already", running.Name)
	}
	address, err := s.variable(siteSettings(name), listenVariable)
	if err == nil && address == "" {
		return fmt.Errorf("site %s runs without %s: stop it first", name, listenVariable)
	}
	return err
}
