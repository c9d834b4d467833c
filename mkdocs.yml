# The site of `make site`. tools/site_hooks.py takes its navigation from docs/README.md, and adds the redirects and the
# pages outside docs/. The site loads nothing from other hosts.
site_name: zlayer
site_dir: build/site
use_directory_urls: false # pictures in HTML keep their relative paths
hooks: [tools/site_hooks.py]

theme:
  name: readthedocs
  highlightjs: false # would be loaded from another host
  navigation_depth: 2
extra_css: [site.css]

markdown_extensions:
  - toc: {permalink: true}

validation:
  nav: {omitted_files: warn}
  links: {anchors: warn, absolute_links: warn, unrecognized_links: warn}

extra:
  redirects: # former page: link to the present one, relative to docs/
    access.md: remote.md#users-and-permissions
    benchmarks-figures.md: ../benchmarks/FIGURES.md
    benchmarks-images.md: ../benchmarks/IMAGES.md
    benchmarks.md: ../benchmarks/README.md
    certificates.md: https.md
    convert.md: from-compose.md
    dataplane.md: proxy.md
    differential.md: ../tests/DIFFERENTIAL.md
    faults.md: ../tests/FAULTS.md
    http2.md: proxy.md
    layer4.md: proxy.md
    long-runs.md: ../tests/LONG-RUNS.md
    names.md: network.md#service-discovery
    nodes.md: cluster.md
    observability.md: monitor.md
    operations.md: operate.md
    order.md: updates.md#order
    performance.md: ../benchmarks/PERFORMANCE.md
    rollouts.md: updates.md
    runtimes.md: runtime.md
    scale.md: ../benchmarks/SCALE.md
    sleep.md: scaling.md#services-that-sleep
    tls.md: https.md#tls-options
