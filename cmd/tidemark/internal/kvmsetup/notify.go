package kvmsetup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"tidemark/internal/base/privatefile"
)

// The settings of a site that hold URLs.
const (
	settingNotify    = "notify"
	settingHeartbeat = "heartbeat"
)

func urlFile(siteName, setting string) string { return settingsFolder + "/" + siteName + "." + setting }
func urlVariable(setting string) string       { return "TIDEMARK_" + strings.ToUpper(setting) }

// notify implements `tidemark-kvm-setup notify`. It makes this host's site send its messages to receiver and call the
// URL heartbeat, and then sends a test message. other is empty, or has the ssh login and the heartbeat of a second host
// to set up likewise. The sites must restart for this, but neither does until both have accepted their URLs.
func (s setup) notify(ctx context.Context, receiver, heartbeat string, other []string) error {
	hosts := []host{s.here()}
	heartbeats := []string{heartbeat}
	if len(other) > 0 {
		there, err := s.notifiedHost(other[0])
		if err != nil {
			return err
		}
		hosts = append(hosts, there)
		heartbeats = append(heartbeats, other[1])
	}

	receivers, err := urlsOf(receiver) // once, because the file may be a pipe
	if err != nil {
		return err
	}
	for i := range heartbeats {
		if heartbeats[i], err = urlsOf(heartbeats[i]); err != nil {
			return err
		}
	}
	if len(hosts) > 1 && strings.TrimSpace(heartbeats[0]) == strings.TrimSpace(heartbeats[1]) {
		return errors.New("give each host a heartbeat of its own, or one would hide the other's silence")
	}

	sites := make([]site, len(hosts))
	for i, h := range hosts {
		if sites[i], err = h.site(ctx); err != nil {
			return fmt.Errorf("run 'tidemark-kvm-setup site' at each host first (%w)", err)
		}
		if i > 0 && sites[i].UUID == sites[0].UUID {
			return fmt.Errorf("%s is this host: name the other one", h.login)
		}
		if err := h.checkSiteRestart(ctx); err != nil {
			return err
		}
		if err := sites[i].stage(ctx, settingNotify, receivers); err != nil {
			return err
		}
		if err := sites[i].stage(ctx, settingHeartbeat, heartbeats[i]); err != nil {
			return err
		}
	}

	for _, one := range sites {
		if err := one.step(ctx, "", stepUseURLs, one.Name); err != nil {
			return err
		}
	}
	for _, one := range sites {
		tested := one.run(ctx, "", atSite("notify", "test")...)
		if testErr := s.passOn(tested); testErr != nil { // the other site is tested all the same
			err = testErr
		}
	}
	return err
}

// notifiedHost returns the host of the ssh login that was given to the command notify. If the user has put a URL or
// @FILE in the login's place, the error does not quote it, because a URL may be a secret.
func (s setup) notifiedHost(login string) (host, error) {
	isURL := strings.Contains(login, "://") && !strings.HasPrefix(login, "ssh://")
	if isURL || strings.HasPrefix(login, "@") {
		return host{}, errors.New("write root@HOST before that host's heartbeat")
	}
	return s.there(login)
}

// urlsOf returns the URLs that an argument gives, one on each line. The argument is either one URL, or @FILE for a file
// that lists them.
func urlsOf(given string) (string, error) {
	name, isFile := strings.CutPrefix(given, "@")
	if !isFile {
		return given + "\n", nil
	}
	file, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }() // only read
	return readInput(file)
}

// stage has the site's host check the URLs for a setting, notify or heartbeat, and store them for a later step that
// puts them to use.
func (s site) stage(ctx context.Context, setting, urls string) error {
	return s.step(ctx, urls, stepStageURLs, s.Name, setting)
}

// stageURLs reads the URLs for a site's setting, notify or heartbeat, from standard input. If the site would accept
// them, it leaves them in a ".new" file next to the file that the site reads. [setup.useURLs] later puts them to use.
func (s setup) stageURLs(ctx context.Context, siteName, setting string) error {
	urls, err := readInput(s.in)
	if err != nil {
		return err
	}
	if err := s.checkVariable(siteSettings(siteName), urlVariable(setting), "@"+urlFile(siteName, setting)); err != nil {
		return err
	}

	staged := urlFile(siteName, setting) + ".new"
	trial := staged + ".toml"
	if err := privatefile.Replace(s.path(staged), urls); err != nil {
		return err
	}

	// `config check` validates the URLs, through a trial configuration that names the staged file.
	defer func() { _ = os.Remove(s.path(trial)) }() // nothing else reads it
	err = s.write(trial, fmt.Sprintf("data = %q\n%s = %q\n", "/var/lib/tidemark/"+siteName, setting, "@"+staged))
	if err == nil {
		err = s.here().do(ctx, "chown", "tidemark", staged)
	}
	if err == nil {
		err = s.here().do(ctx, "tidemark", "config", "check", trial)
	}
	if err != nil {
		return errors.Join(err, os.Remove(s.path(staged)))
	}
	return nil
}

// useURLs puts the files of notification and heartbeat URLs that [setup.stageURLs] has prepared in place, and restarts
// the site so that it reads them.
func (s setup) useURLs(ctx context.Context, siteName string) error {
	s.nameExposed(ctx) // the restart of the site also restarts a gateway that runs in the site's process
	for _, setting := range []string{settingNotify, settingHeartbeat} {
		file := urlFile(siteName, setting)
		if err := os.Rename(s.path(file+".new"), s.path(file)); err != nil {
			return err
		}
		// Make the rename durable. If a power cut lost the file, the site would send nothing.
		if err := privatefile.SyncName(s.path(file)); err != nil {
			return err
		}
		if err := s.setVariable(siteSettings(siteName), urlVariable(setting), "@"+file); err != nil {
			return err
		}
	}
	return s.here().do(ctx, "systemctl", "restart", siteUnit(siteName))
}
