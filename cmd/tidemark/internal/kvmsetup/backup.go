package kvmsetup

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/proto/api"
)

// backupSchedule is the name of the schedule that the set-up gives each pool.
const backupSchedule = "nightly"

// untriedFile exists while the repository's file has never worked, so that a corrected one may replace it.
func untriedFile(repo string) string { return settingsFolder + "/" + repo + ".untried" }

// backup implements `tidemark-kvm-setup backup`. It gives this host's site, and that of the host at each login, the repository that
// a file describes, and a schedule for each pool. The repository is named after the file.
func (s setup) backup(ctx context.Context, file string, logins []string) error {
	repo := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
	if err := events.CheckName(repo); err != nil || filepath.Ext(file) != ".toml" {
		return fmt.Errorf("name the file after the repository, such as offsite.toml, not '%s'", filepath.Base(file))
	}
	text, err := urlsOf("@" + file)
	if err != nil {
		return err
	}
	hosts := []host{s.here()}
	for _, login := range logins {
		there, err := s.there(login)
		if err != nil {
			return err
		}
		hosts = append(hosts, there)
	}
	sites := make([]site, len(hosts))
	for i, h := range hosts {
		if sites[i], err = h.site(ctx); err != nil {
			return fmt.Errorf("run 'tidemark-kvm-setup site' at each host first (%w)", err)
		}
	}

	for _, at := range sites {
		if err := at.step(ctx, text, stepAddRepository, at.Name, repo); err != nil {
			return err
		}
		if err := s.scheduleBackups(ctx, at, repo); err != nil {
			return err
		}
	}
	s.sayf("Keep a copy of %s away from these hosts: without its password, no backup can be read.", file)
	return nil
}

// scheduleBackups creates a repository unless it exists, and gives each pool of a site the schedule unless it has one of that name.
func (s setup) scheduleBackups(ctx context.Context, at site, repo string) error {
	err := at.do(ctx, atSite("backup", "reload")...)
	if err == nil {
		err = fault.Ignore(fault.Exists, at.query(ctx, new(any), atSite("backup", "init", "--repo", repo)...))
	}
	if err == nil { // this proves the password
		err = at.query(ctx, new(any), atSite("backup", "list", "--repo", repo)...)
	}
	if err == nil {
		err = at.do(ctx, "rm", "-f", untriedFile(repo))
	}
	var pools []api.Pool
	if err == nil {
		err = at.query(ctx, &pools, atSite("pool", "list")...)
	}
	if err != nil {
		return err
	}
	if len(pools) == 0 {
		return fmt.Errorf("%s has no pool yet: run 'tidemark-kvm-setup pair', and then this again", at.Name)
	}

	for _, p := range pools {
		err := at.query(ctx, new(any), atSite("schedule", "create", p.Pool+"/...", backupSchedule, "--cron", "@daily", "--keep-last", "2",
			"--backup", repo, "--backup-keep-daily", "30", "--backup-keep-monthly", "12", "--verify-every", "7d")...)
		switch {
		case fault.CodeOf(err) == fault.Exists:
			if err := at.checkSchedule(ctx, p.Pool, repo); err != nil {
				return err
			}
			s.sayf("%s keeps its schedule %s for pool %s", at.Name, backupSchedule, p.Pool)
		case err != nil:
			return err
		default:
			s.sayf("%s backs up pool %s to %s every night", at.Name, p.Pool, repo)
		}
	}
	return nil
}

// checkSchedule fails unless the schedule that a pool already has backs up to a repository.
func (s site) checkSchedule(ctx context.Context, pool, repo string) error {
	var all []api.Schedule
	err := s.query(ctx, &all, atSite("schedule", "list", pool+"/...")...)
	if err == nil && !slices.ContainsFunc(all, func(one api.Schedule) bool { return one.Name == backupSchedule && one.Backup.Repo == repo }) {
		return fmt.Errorf("at %s, pool %s has a schedule %s that does not back up to %s: remove that schedule, or create another", s.Name, pool, backupSchedule, repo)
	}
	return err
}

// addRepository gives this host's site the file of a repository, which is the input. It replaces no file that has worked.
func (s setup) addRepository(ctx context.Context, siteName, repo string) error {
	text, err := readInput(s.in)
	if err != nil {
		return err
	}
	file := settingsFolder + "/" + repo + ".toml"
	links := "/var/lib/tidemark/" + siteName + "/backup-repos"
	link := links + "/" + repo + ".toml"
	isNew := !s.exists(file) && !s.exists(link)
	for _, name := range []string{file, link} {
		if had, err := s.read(name); err == nil && had != "" && had != text && !s.exists(untriedFile(repo)) {
			return fmt.Errorf("at %s, %s describes the repository in another way, and stays: give your file another name", s.hostname, name)
		}
	}
	var described struct{ URL string }
	if err := toml.Unmarshal([]byte(strings.TrimPrefix(text, "\ufeff")), &described); err != nil {
		return fmt.Errorf("the repository's file: %w", err)
	}
	if u, err := url.Parse(described.URL); err == nil && u.Scheme == "file" {
		if err := s.admitFolder(ctx, siteName, repo, u.Path); err != nil {
			return err
		}
	}

	here := s.here()
	if isNew {
		if err := s.write(untriedFile(repo), ""); err != nil {
			return err
		}
	}
	if err := privatefile.Replace(s.path(file), text); err != nil {
		return err
	}
	if err := errors.Join(here.do(ctx, "chown", "tidemark:", file), here.do(ctx, "mkdir", "-p", "-m", "755", links)); err != nil {
		return err
	}
	if s.exists(link) {
		return nil
	}
	return os.Symlink(s.path(file), s.path(link))
}

// admitFolder lets a site write to a folder. systemd allows that only from the next start, so the site is restarted.
func (s setup) admitFolder(ctx context.Context, siteName, repo, folder string) error {
	if entries, err := os.ReadDir(s.path(folder)); err != nil { // it is not created, because its disk may just not be mounted
		return fmt.Errorf("at %s, create or mount the repository's folder first: %w", s.hostname, err)
	} else if len(entries) == 0 {
		if err := s.here().do(ctx, "chown", "tidemark:", folder); err != nil {
			return err
		}
	}

	here := s.here()
	dropIn := "/etc/systemd/system/" + siteUnit(siteName) + ".d/backup-" + repo + ".conf"
	text := "[Service]\nReadWritePaths=" + strconv.Quote("-"+strings.ReplaceAll(folder, "%", "%%")) + "\n"
	if had, _ := s.read(dropIn); had == text && s.exists("/var/lib/tidemark/"+siteName+"/backup-repos/"+repo+".toml") {
		return nil
	}
	if err := here.checkSiteRestart(ctx); err != nil {
		return err
	}
	if err := errors.Join(s.write(dropIn, text), here.do(ctx, "systemctl", "daemon-reload")); err != nil {
		return err
	}
	return here.do(ctx, "systemctl", "restart", siteUnit(siteName))
}
