// SPDX-License-Identifier: Apache-2.0
// DOM helpers that update elements in place, which preserves focus, scroll
// position and text selection. Data from the agent is always inserted as text,
// never as markup.

import {tone} from './format.js';

/** Gives each parent one child per datum. `selector` has the form "tag.class". */
export function join(parents, selector, data, key) {
  const [tag, ...classes] = selector.split('.');
  const children = parents.selectAll(`:scope > ${selector}`).data(data, key);
  children.exit().remove();
  children.enter().append(tag).attr('class', classes.join(' ') || null);
  return key ? children.order() : children;
}

/** Gives each parent a single child that is bound to the parent's datum. */
export const child = (parents, selector) => join(parents, selector, datum => [datum]);

/** Updates the text of elements if it changed. `text` is a value or a function of the datum. */
export function setText(elements, text) {
  return elements.each(function (datum) {
    const next = String(d3.functor(text)(datum) ?? '');
    if (this.textContent !== next) this.textContent = next;
  });
}

/** Renders elements as badges whose colour depends on `state`. */
export function badge(elements, state, text = state) {
  return setText(elements, text)
    .classed('badge', true)
    .attr('data-tone', datum => tone(d3.functor(state)(datum)));
}

/**
 * Creates a sortable table and returns a function that renders rows in it.
 * Rows are sorted by the `isState` column until the user clicks a heading.
 *
 * Each column has a `title` and these functions of a row: `text`, `order` (the
 * sort key) and optionally `note`.
 */
export function sortedTable(selector, columns) {
  const table = d3.select(selector);
  const titles = join(table.append('thead').append('tr'), 'th', columns);
  const body = table.append('tbody');
  let sortColumn = columns.find(column => column.isState);
  let direction = 'ascending';
  let rows = [];

  function show(next) {
    rows = next;
    titles.attr('aria-sort', column => (column === sortColumn ? direction : null));
    const sorted = rows.toSorted((a, b) => (
      d3[direction](sortColumn.order(a) ?? -1, sortColumn.order(b) ?? -1)
    ));
    const cells = join(join(body, 'tr', sorted), 'td', row => columns.map(column => ({
      column, text: column.text(row), note: column.note?.(row),
    }))).classed('number', cell => cell.column.isNumber);
    const texts = setText(child(cells, 'span'), cell => cell.text);
    badge(texts.filter(cell => cell.column.isState), cell => cell.text);
    setText(child(cells.filter(cell => cell.column.note), 'small'), cell => cell.note);
  }

  titles.classed('number', column => column.isNumber)
    .append('button')
    .text(column => column.title)
    .on('click', column => {
      const descends = column === sortColumn ? direction === 'ascending' : column.isNumber;
      [sortColumn, direction] = [column, descends ? 'descending' : 'ascending'];
      show(rows);
    });
  return show;
}
