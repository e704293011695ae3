/* The theme colours `#arrowhead`, but Mermaid puts each diagram's ID in front of that one. Diagrams
   are in shadow roots, which site.css cannot reach, so add the rule to the theme's own styles. */
{
  const arrowheads = `[id$="-arrowhead"] path {
    fill: var(--md-mermaid-sequence-message-line-color);
    stroke: none;
  }`;
  const initialize = mermaid.initialize;
  mermaid.initialize = (config) => initialize({ ...config, themeCSS: config.themeCSS + arrowheads });
}
