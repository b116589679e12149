package main

import (
	"context"
	"slices"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// Survey is the state of a whole site.
type Survey struct {
	Map          overview.Map
	Lines        []overview.Line // one for each directory
	Certificates []api.Certificate
	Warnings     []overview.Warning // except those of single Lines
	WorstLag     float64            // of any replica, in seconds
	Brief        bool               // only the directories that need attention are of interest
	FromLog      bool               // see [Client.FromLog]
}

// Survey collects the state of the site. Unless all is set, a site with more than briefAbove directories gets a brief
// survey, which may omit the healthy ones.
func (s *Client) Survey(ctx context.Context, all bool, briefAbove int) (Survey, error) {
	b, err := s.Connect()
	if err != nil {
		return Survey{}, err
	}
	m, err := overview.AskOutline(ctx, b.Conn())
	if err == nil {
		if !all && m.DirectoryCount() > briefAbove {
			if brief, complete, err := overview.AskBrief(ctx, b.Conn(), m.Site.Instances); complete && err == nil {
				survey := s.surveyOf(ctx, m, brief.Lines, brief.Reports)
				survey.Brief = true
				return survey, nil
			}
		}
		m.Directories, err = overview.AskDirectories(ctx, b.Conn())
	}
	if err != nil {
		if m, err = s.mapWithoutPolicy(ctx, err); err != nil {
			return Survey{}, err
		}
	}
	lines, reports := s.lines(ctx, m.Directories, m.Site.Instances)
	survey := s.surveyOf(ctx, m, lines, reports)
	survey.Brief = !all && len(m.Directories) > briefAbove
	return survey, nil
}

func (s *Client) surveyOf(ctx context.Context, m overview.Map, lines []overview.Line, reports overview.Reports) Survey {
	nodes := s.nodeReports(ctx)
	now := time.Now()
	shared := overview.SharedWorries(lines, m.Pools, s.Contacts(ctx), now)
	warnings := slices.Concat(reports.Worries(), m.Worries(now), shared, nodes.warnings(), s.serverWarnings(ctx), logWarnings(s.logInfo(ctx)))
	return Survey{Map: m, Lines: lines, Certificates: nodes.certificates, Warnings: warnings, WorstLag: reports.WorstLag, FromLog: s.fromLog}
}
