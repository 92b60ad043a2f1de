# The look of the site. build.py adds the folders, the pages and the navigation.
# There is no repo_url and no font, because the theme would load both from other servers.
site_name: StreamIt
site_description: A distributed commit log in C that speaks Kafka's protocol
use_directory_urls: false
extra_css: [site.css]
theme:
  name: material
  custom_dir: theme
  font: false
  features: [navigation.tabs, navigation.top, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
plugins:
  - search:
      separator: '[\s\-.,:=()/]+'
