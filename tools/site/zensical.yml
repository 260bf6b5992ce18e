# The configuration of the manual's site. tools/build_site.py adds the folders, and the navigation from docs/README.md.
site_name: HyperCache
site_description: A distributed cache for Redis clients
# Links name files, so that the pages also open without a web server.
use_directory_urls: false
extra_css: [assets/site.css]
extra_javascript: [assets/site.js]

theme:
  # The default fonts would come from another host.
  font: false
  icon:
    logo: lucide/database-zap
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - navigation.top
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: lucide/sun, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: lucide/moon, name: Switch to light mode }

plugins: [meta, search, tags]

validation:
  invalid_links: true
  invalid_link_anchors: true

# Only the syntax that GitHub has too.
markdown_extensions:
  - sane_lists
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
  - pymdownx.betterem
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - { name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format "" }
