package check_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// pages returns the text of each page of the manual by its path in docs.
func pages(t *testing.T) map[string]string {
	t.Helper()
	found := map[string]string{}
	for name, text := range documents(t) {
		if page, ok := strings.CutPrefix(name, "docs/"); ok {
			found[page] = text
		}
	}
	return found
}

func TestEveryPageIsListed(t *testing.T) {
	all, nav := pages(t), read(t, root, "mkdocs.yml")
	for page := range all {
		if decision, ok := strings.CutPrefix(page, "internals/adr/"); ok && decision != "README.md" {
			if !strings.Contains(all["internals/adr/README.md"], "]("+decision+")") {
				t.Errorf("the list of decisions does not link to %s", decision)
			}
			continue
		}
		if page != "README.md" && !strings.Contains(all["README.md"], "]("+page+")") {
			t.Errorf("docs/README.md does not link to %s", page)
		}
		if !strings.Contains(nav, " "+page+"\n") {
			t.Errorf("the nav of mkdocs.yml lacks %s", page)
		}
	}
}

// The site's menu and its search show a page by its title alone.
func TestTitlesAreDistinct(t *testing.T) {
	seen := map[string]string{}
	for page, text := range pages(t) {
		prose, _ := splitFences(text)
		title, rest, _ := strings.Cut(prose, "\n")
		if !strings.HasPrefix(title, "# ") || strings.Contains(rest, "\n# ") {
			t.Errorf("%s must have one title, in its first line", page)
		}
		if other, ok := seen[title]; ok {
			t.Errorf("%s and %s have the same title", page, other)
		}
		seen[title] = page
	}
}

func TestOperatorsPagesNameNoTests(t *testing.T) {
	comment, test := regexp.MustCompile(`<!--.*-->`), regexp.MustCompile(`\b(Test|Fuzz|Benchmark)[A-Z]\w+|\bgo test\b`)
	for page, text := range pages(t) {
		if found := test.FindString(comment.ReplaceAllString(text, "")); found != "" && !strings.HasPrefix(page, "internals/") {
			t.Errorf("%s has %q, which belongs in docs/internals", page, found)
		}
	}
}

func TestDiagramsAreDrawn(t *testing.T) {
	sources, err := filepath.Glob(root + "/docs/site/diagrams/*")
	if err != nil || len(sources) == 0 {
		t.Fatalf("no diagrams were found: %v", err)
	}
	for _, source := range sources {
		picture := strings.TrimSuffix(filepath.Base(source), filepath.Ext(source)) + ".svg"
		if !strings.Contains(read(t, root, "docs/images", picture), fmt.Sprintf("%x", sha256.Sum256([]byte(read(t, source))))) {
			t.Errorf("%s is older than its source; run docs/site/draw", picture)
		}
	}
	for name, text := range documents(t) {
		if _, fences := splitFences(text); fences["mermaid"] != nil {
			t.Errorf("%s has a Mermaid diagram, which the site cannot show; put a source into docs/site/diagrams", name)
		}
	}
}

// checkReference fails the test unless PAGE or PAGE#ANCHOR is in a folder.
func checkReference(t *testing.T, folder, reference string) {
	t.Helper()
	page, anchor, _ := strings.Cut(reference, "#")
	if text := read(t, folder, page); anchor != "" && !slices.Contains(anchors(text), anchor) {
		t.Errorf("%s has no heading %s", page, anchor)
	}
}

func TestPagesThatTheProductNamesExist(t *testing.T) {
	files, err := filepath.Glob(root + "/deploy/*/*")
	if err != nil {
		t.Fatal(err)
	}
	texts := []string{sources(t)}
	for _, file := range files {
		if info, err := os.Stat(file); err == nil && !info.IsDir() {
			texts = append(texts, read(t, file))
		}
	}
	named := regexp.MustCompile(`docs/[\w/-]+\.md(#[\w-]+)?`).FindAllString(strings.Join(texts, "\n"), -1)
	if len(named) < 20 {
		t.Errorf("only %d names of pages were found", len(named))
	}
	slices.Sort(named)
	for _, reference := range slices.Compact(named) {
		checkReference(t, root, reference)
	}
}

// What the messages, alert rules, units and hooks of 0.1.0 to 0.3.0 name in docs.
const namedByReleases = `DEVICES.md DOCKER.md FREEZING.md GUESTS.md KUBERNETES.md RELEASING.md MONITORING.md#alerts
	OPERATIONS.md#alerts OPERATIONS.md#deadletters OPERATIONS.md#directorynotserved OPERATIONS.md#directorystalled
	OPERATIONS.md#historyshrinking OPERATIONS.md#journalnearlyfull OPERATIONS.md#nodesilent OPERATIONS.md#replicastalled
	OPERATIONS.md#rpoexceeded OPERATIONS.md#splitbrain OPERATIONS.md#verifymismatch`

// TestLinksLeadSomewhere checks the new places, as the links of moved.md.
func TestPackagesKeepTheOldPaths(t *testing.T) {
	installed := t.TempDir()
	if err := os.WriteFile(filepath.Join(installed, "moved.md"), []byte(read(t, root, "docs/moved.md")), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), root+"/deploy/release/moved-pages", installed).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for reference := range strings.FieldsSeq(namedByReleases) {
		checkReference(t, installed, reference)
	}
	if page := read(t, installed, "MONITORING.md"); !strings.Contains(page, "](operate/monitoring.md#alerts)") {
		t.Errorf("the old page does not lead to the new one:\n%s", page)
	}
	checkReference(t, root, "deploy/README.md") // most units of those releases name it
}
