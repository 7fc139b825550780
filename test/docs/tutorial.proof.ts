import { expect, test } from 'vitest';
import { launchBrowser, openTab } from '../product/dashboard/browser.ts';
import { followTutorial } from './tutorial.ts';

test('the tutorial works as printed, with curl and a browser', async () => {
  await using browser = await launchBrowser();
  let faults: readonly unknown[] | undefined;
  await followTutorial({
    async openDashboard(link) {
      const tab = await openTab(browser, link);
      faults = tab.faults;
      const main = tab.page.getByRole('main');
      return {
        async open(name) {
          const menu = tab.page.getByRole('navigation', { name: 'Screens' });
          const target = menu.getByRole('link', { name });
          // The menu learns late of a recipe's first key, so a link can be folded away, or move meanwhile.
          const click = async (): Promise<boolean> => {
            if (!(await target.isVisible())) await menu.getByText('Not in use').click({ timeout: 5_000 });
            await target.click({ timeout: 5_000 });
            return true;
          };
          await expect.poll(click, { timeout: 60_000 }).toBe(true);
        },
        follow: (name) => main.getByRole('link', { name }).click(),
        see: (text) => expect.poll(async () => (await main.allInnerTexts()).join(), { timeout: 60_000 }).toMatch(text),
      };
    },
  });
  expect(faults).toEqual([]);
});
