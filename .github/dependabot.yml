# The workflows pin each action to a commit. This proposes their updates.
version: 2
updates:
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/tools]
    schedule:
      interval: monthly
